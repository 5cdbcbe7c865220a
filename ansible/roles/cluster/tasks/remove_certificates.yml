---
- name: Remove the cluster's certificates
  ansible.builtin.file:
    path: "{{ cluster_secrets_dir }}"
    state: absent
  delegate_to: localhost
  vars:
    ansible_connection: paxos_controller
  run_once: true
