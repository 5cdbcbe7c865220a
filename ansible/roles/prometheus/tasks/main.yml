---
- name: Install Prometheus and Alertmanager
  ansible.builtin.import_role:
    name: cluster
    tasks_from: packages
  vars:
    cluster_packages: [prometheus, prometheus-alertmanager]

- name: Configure
  ansible.builtin.import_tasks: configure.yml

- name: Service
  ansible.builtin.import_tasks: service.yml

- name: Verify
  ansible.builtin.import_tasks: verify.yml
  tags: [verify]
