---
- name: Install the operator certificate
  ansible.builtin.import_role:
    name: cluster
    tasks_from: files
  vars:
    cluster_files: "{{ bankclient_certificate }}"
