---
- name: Download Supervisor
  ansible.builtin.command:
    cmd: "{{ cluster_download }} --dest {{ cluster_supervisor_dir | quote }} --requirement {{ cluster_supervisor_lock | quote }}"
    creates: "{{ cluster_supervisor_dir }}/*.whl"
  changed_when: false
  check_mode: false
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  run_once: true

- name: Install daemonctl
  paxos.twisted.paxos_files:
    files:
      - {path: "{{ cluster_layout.base_dir }}", state: directory}
      - path: "{{ cluster_layout.base_dir }}/daemonctl"
        content: "{{ lookup('ansible.builtin.file', 'daemonctl', rstrip=false) }}"
        mode: "0700"

- name: Upload Supervisor
  ansible.builtin.copy:
    src: "{{ query('ansible.builtin.fileglob', cluster_supervisor_dir ~ '/*.whl') | first }}"
    dest: "{{ cluster_layout.base_dir }}/supervisor.whl"
    mode: "0600"
  diff: false

# The periodic entry covers a home directory that is mounted late, and a Supervisor that was killed.
- name: Have cron start Supervisor
  ansible.builtin.cron:
    name: "{{ cluster_layout.base_dir }} {{ item }}"
    special_time: "{{ item if item == 'reboot' else omit }}"
    minute: "{{ omit if item == 'reboot' else '*/5' }}"
    job: "exec >/dev/null 2>&1; {{ cluster_cron_control }} boot"
  loop: [reboot, periodic]
  register: cluster_cron
  ignore_errors: true # the summary reports it
  when: "'crontab' in cluster_machine.facts.commands"
