---
# Package cluster_application_source on the controller. The result is in cluster_application_build.
- name: Build the application's wheel
  ansible.builtin.command:
    argv:
      - "{{ ansible_playbook_python }}"
      - "{{ cluster_role_dir }}/files/build_application.py"
      - "{{ cluster_application }}"
      - "{{ cluster_application_path }}"
      - "{{ cluster_cache_dir }}"
  register: cluster_application_built
  changed_when: false
  check_mode: false
  run_once: true
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  when: cluster_application_source | length > 0
