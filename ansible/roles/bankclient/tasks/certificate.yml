---
- name: Write a certificate for whoever deploys
  ansible.builtin.import_role:
    name: cluster
    tasks_from: files
  vars:
    cluster_files: "{{ bankclient_certificate }}"
