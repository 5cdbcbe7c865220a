---
- name: Write the script, its service and its timer
  ansible.builtin.import_role:
    name: cluster
    tasks_from: files
  vars:
    cluster_files:
      - {path: "/usr/local/lib/{{ backup_job.name }}", src: "roles/backup/files/{{ backup_job.name }}", mode: "0755"}
      - {path: "/etc/systemd/system/{{ backup_job.name }}.service", content: "{{ lookup('ansible.builtin.template', 'job.service.j2') }}"}
      - {path: "/etc/systemd/system/{{ backup_job.name }}.timer", content: "{{ lookup('ansible.builtin.template', 'job.timer.j2') }}"}

- name: Start the timer, and at every boot
  ansible.builtin.systemd_service:
    name: "{{ backup_job.name }}.timer"
    enabled: true
    state: started
    daemon_reload: true
  when: not ansible_check_mode

- name: Begin a load
  ansible.builtin.include_role:
    name: cluster
    tasks_from: load

# The journal may get to know its last words a little later, so they are waited for.
- name: Run it now
  ansible.builtin.shell: |
    since=$(date +%s.%6N)
    systemctl start {{ backup_job.name }}.service; code=$?
    journalctl --sync
    journalctl --identifier={{ backup_job.name }} --since="@$since" --output=cat --no-pager --quiet
    exit $code
  register: backup_said
  changed_when: false
  failed_when: false

- name: End the load and judge
  ansible.builtin.include_role:
    name: cluster
    tasks_from: judge
  # A backup is to be tried also when the cluster is gone.
  when: cluster_load | bool or not backup_is_trial | default(false)

- name: Give the verdict
  ansible.builtin.assert:
    that: backup_said.rc == 0
    success_msg: "{{ backup_said.stdout_lines | select('search', backup_job.verdict) | join(' ') }}"
    fail_msg: "{{ backup_job.what }} failed: {{ backup_said.stdout_lines[-5:] | join(' ') }}"
  when: not ansible_check_mode
