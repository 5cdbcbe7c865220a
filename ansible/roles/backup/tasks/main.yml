---
- name: Install the job's script
  ansible.builtin.copy:
    src: "{{ backup_job.name }}"
    dest: /usr/local/lib/{{ backup_job.name }}
    owner: root
    group: root
    mode: "0755"

- name: Write the job's service and timer
  ansible.builtin.template:
    src: job.{{ item }}.j2
    dest: /etc/systemd/system/{{ backup_job.name }}.{{ item }}
    owner: root
    group: root
    mode: "0644"
  loop: [service, timer]

- name: Start and enable the timer
  ansible.builtin.systemd_service:
    name: "{{ backup_job.name }}.timer"
    enabled: true
    state: started
    daemon_reload: true
  when: not ansible_check_mode

- name: Start the test load
  ansible.builtin.include_role:
    name: cluster
    tasks_from: start_load

# Sync the journal first, because the job's last lines may not have been written yet.
- name: Run the job once
  ansible.builtin.shell: |
    since=$(date +%s.%6N)
    systemctl start {{ backup_job.name }}.service; code=$?
    journalctl --sync
    journalctl --identifier={{ backup_job.name }} --since="@$since" --output=cat --no-pager --quiet
    exit $code
  register: backup_result
  changed_when: false
  failed_when: false

- name: Stop the test load and verify the cluster
  ansible.builtin.include_role:
    name: cluster
    tasks_from: stop_load
  # A test restore must also work when the cluster is down.
  when: cluster_test_load_enabled | bool or not backup_is_verification | default(false)

- name: Check that the job succeeded
  ansible.builtin.assert:
    that: backup_result.rc == 0
    success_msg: "{{ backup_result.stdout }}"
    fail_msg: "{{ backup_job.description }} failed: {{ backup_result.stdout_lines[-5:] | join(' ') }}"
  when: not ansible_check_mode
