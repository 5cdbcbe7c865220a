---
- name: Install the ownership check
  paxos.twisted.paxos_files:
    files: ["{{ cluster_machine.facts | paxos.twisted.owner_check_file }}"]

- name: Check that no other user controls the job's directories
  ansible.builtin.command:
    argv: "{{ backup_service | combine({'argv': backup_service.argv + backup_argv}) | paxos.twisted.owner_check(cluster_machine.facts) }}"
  changed_when: false

# The package comes first, because a timer may start the script at any moment.
- name: Write the job's program, service and timer
  paxos.twisted.paxos_files:
    files: >-
      {{ backup_package_dir | paxos.twisted.list_files('*.py')
         | paxos.twisted.copy_files(backup_package_dir, cluster_layout.client_dir ~ '/backup_job') + backup_files }}
  vars:
    backup_files:
      - path: "{{ backup_service.argv[0] }}"
        content: "{{ lookup('ansible.builtin.file', backup_job.name, rstrip=false) }}"
        mode: "0755"
      - "{{ backup_service | paxos.twisted.unit_file(cluster_machine.facts) }}"
      - path: "{{ cluster_layout.unit_dir }}/{{ backup_timer }}"
        content: "{{ lookup('ansible.builtin.template', 'job.timer.j2') }}"
        validate: "{{ '' if backup_uses_cron else 'systemd-analyze calendar ' ~ backup_job.calendar | quote }}"
  register: backup_written

- name: Start and enable the timer
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ backup_timer }}"
    enabled: true
    state: "{{ 'restarted' if backup_written is changed else 'started' }}"
  when: not backup_uses_cron

- name: Schedule the job with cron
  ansible.builtin.cron:
    name: "{{ backup_service.argv[0] }}"
    special_time: "{{ backup_job.calendar }}"
    job: "{{ cluster_cron_control }} start {{ cluster_layout.units[backup_job.name] }}"
  register: backup_cron
  ignore_errors: true # the backup is still taken, and the next task reports this
  when: backup_uses_cron and backup_can_schedule

- name: Report that the job cannot have its schedule
  ansible.builtin.debug:
    msg: >-
      WARNING: {{ 'The schedule stays ' ~ backup_runs if backup_runs else 'The job runs only now' }}. Without systemd, scheduling it
      requires a working cron on {{ inventory_hostname }}, and a backup_schedule of hourly, daily, weekly or monthly.
  when: backup_runs != backup_job.calendar

- name: Report the settings
  ansible.builtin.debug:
    msg: "{{ ([backup_summary] + backup_changed) | join(' ') }}"
  vars:
    backup_summary: >-
      {{ inventory_hostname }} keeps backups in {{ backup_dir }}. Retention: {{ backup_retention_count }}. Schedule: {{ backup_runs or 'none' }}.
    backup_changed: >-
      {{ backup_state.installed | paxos.twisted.backup_changes({'dir': backup_dir, 'schedule': backup_runs, 'retention_count': backup_retention_count}) }}
  changed_when: backup_changed | length > 0
  when: not backup_verifies
