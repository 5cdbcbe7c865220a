---
- name: Run the preflight checks
  ansible.builtin.include_tasks: preflight.yml
  when: prometheus_inspection is not defined

- name: Check whether Prometheus can reach benchmarks on the controller
  paxos.twisted.paxos_login:
    host_address: "{{ cluster_host.address }}"
    callback_port: "{{ prometheus_controller_port }}"
  register: prometheus_login
  check_mode: false
  tags: [verify]

- name: Install the Prometheus and Alertmanager packages
  ansible.builtin.import_tasks: install.yml
  when: prometheus_is_managed

- name: Install the standalone servers
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: install_program
  vars:
    cluster_archive: "{{ prometheus_standalone_program }}"
  loop: "{{ prometheus_standalone_programs }}"
  loop_control:
    loop_var: prometheus_standalone_program
    label: "{{ prometheus_standalone_program.name }}"

- name: Configure Prometheus and Alertmanager
  ansible.builtin.import_tasks: configure.yml

- name: Start the services
  ansible.builtin.import_tasks: service.yml

- name: Verify Prometheus
  ansible.builtin.import_tasks: verify.yml
  tags: [verify]
