---
- name: Run the preflight checks
  ansible.builtin.include_tasks: preflight.yml
  when: prometheus_inspection is not defined

- name: Install the Prometheus and Alertmanager packages
  ansible.builtin.import_tasks: install.yml
  when: prometheus_is_managed

- name: Install the standalone Prometheus
  ansible.builtin.include_role:
    name: cluster
    tasks_from: install_program
  vars:
    cluster_archive: "{{ prometheus_program }}"
  when: prometheus_is_standalone

- name: Configure Prometheus and Alertmanager
  ansible.builtin.import_tasks: configure.yml

- name: Start the services
  ansible.builtin.import_tasks: service.yml

- name: Verify Prometheus
  ansible.builtin.import_tasks: verify.yml
  tags: [verify]
