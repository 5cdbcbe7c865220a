---
- name: Run the preflight checks
  ansible.builtin.include_tasks: preflight.yml
  when: prometheus_inspection is not defined

- name: Install Prometheus and Alertmanager
  ansible.builtin.import_tasks: install.yml
  when: prometheus_is_managed

# Check mode does not install the packages, so their user and validation tools may be missing.
- name: Configure Prometheus and Alertmanager
  ansible.builtin.import_tasks: configure.yml
  when: not ansible_check_mode or not prometheus_is_managed or prometheus_is_installed

- name: Start the services
  ansible.builtin.import_tasks: service.yml

- name: Verify Prometheus
  ansible.builtin.import_tasks: verify.yml
  tags: [verify]
