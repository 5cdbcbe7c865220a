---
# The job's script and units come from this checkout.
- name: Refuse to go backward
  ansible.builtin.import_role:
    name: cluster
    tasks_from: preflight_rollback
  vars:
    cluster_unused_sources: [cluster_application_source, cluster_cert_dir]

- name: Check the backup directory
  ansible.builtin.import_role:
    name: cluster
    tasks_from: preflight_backups

- name: Check the test load
  ansible.builtin.include_role:
    name: cluster
    tasks_from: check_load
  when: cluster_test_load_enabled | bool

- name: Install the ownership check
  paxos_files:
    files: ["{{ cluster_machine.facts | owner_check_file }}"]

- name: Check that no other user controls the job's directories
  ansible.builtin.command:
    argv: "{{ backup_service | owner_check(cluster_machine.facts) }}"
  changed_when: false

- name: Write the job's script, service and timer
  paxos_files:
    files:
      - path: "{{ backup_service.argv[0] }}"
        content: "{{ lookup('ansible.builtin.file', backup_job.name, rstrip=false) }}"
        mode: "0755"
      - "{{ backup_service | unit_file(cluster_machine.facts) }}"
      - path: "{{ cluster_layout.unit_dir }}/{{ backup_timer }}"
        content: "{{ lookup('ansible.builtin.template', 'job.timer.j2') }}"
  notify: Restart the timer

- name: Apply the changes
  ansible.builtin.meta: flush_handlers

- name: Start and enable the timer
  paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ backup_timer }}"
    enabled: true
    state: started
  when: cluster_layout.manager != 'daemon'

- name: Schedule the job with cron
  ansible.builtin.cron:
    name: "{{ backup_service.argv[0] }}"
    special_time: "{{ backup_job.calendar }}"
    job: "{{ cluster_cron_control }} start {{ cluster_layout.units[backup_job.name] }}"
  when: cluster_layout.manager == 'daemon' and backup_can_use_cron

- name: Report that the job is not scheduled
  ansible.builtin.debug:
    msg: >-
      The job runs only now. Without systemd, scheduling it requires cron on {{ inventory_hostname }}, and a backup_schedule of
      hourly, daily, weekly or monthly.
  when: cluster_layout.manager == 'daemon' and not backup_can_use_cron

- name: Start the test load
  ansible.builtin.include_role:
    name: cluster
    tasks_from: start_load

- name: Run the job once
  ansible.builtin.shell: "{{ backup_service.argv | map('quote') | join(' ') }} 2>&1"
  environment: "{{ backup_service.environment }}"
  register: backup_result
  changed_when: false
  failed_when: false

- name: Stop the test load and verify the cluster
  ansible.builtin.include_role:
    name: cluster
    tasks_from: stop_load
  vars:
    cluster_skipped_ids: "{{ cluster_inventory_nodes | map(attribute='id') }}" # a backup needs no particular node
  # A test restore must also work when the cluster is down.
  when: cluster_test_load_enabled | bool or not backup_is_verification | default(false)

- name: Check that the job succeeded
  ansible.builtin.assert:
    that: backup_result.rc == 0
    success_msg: "{{ backup_result.stdout }}"
    fail_msg: "{{ backup_job.description }} failed: {{ backup_result.stdout_lines[-5:] | join(' ') }}"
  when: not ansible_check_mode

# The backup host may also hold a replica, and would lose both together.
- name: Copy the verified backup to the controller
  when: backup_is_verification | default(false) and backup_fetch_dir | length > 0 and not ansible_check_mode
  block:
    - name: Create the controller's backup directory
      ansible.builtin.file:
        path: "{{ backup_fetch_dir | expanduser | realpath }}"
        state: directory
        mode: "0700"
      changed_when: false
      delegate_to: localhost
      vars:
        ansible_connection: paxos_controller

    - name: Fetch the backup
      ansible.builtin.fetch:
        src: "{{ backup_result.stdout | regex_search('(?m)^.*(?= was restored: )') }}"
        dest: "{{ backup_fetch_dir | expanduser | realpath }}/"
        flat: true
      register: backup_copy
      changed_when: false

    - name: Print the path of the copy
      ansible.builtin.debug:
        msg: >-
          To restore this backup: {{ 'restore.yml' | playbook_command(ansible_inventory_sources) }}
          -e paxosnode_restore_from={{ backup_copy.dest | quote }}
