---
- name: Remove the cluster's certificates
  ansible.builtin.file:
    path: "{{ cluster_cert_dir }}"
    state: absent
  become: false
  delegate_to: localhost
  run_once: true
