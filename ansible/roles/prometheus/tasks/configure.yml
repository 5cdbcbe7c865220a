---
- name: Install the client certificate
  ansible.builtin.import_tasks: certificate.yml

- name: Check whether Prometheus can reach benchmarks on the controller
  paxos_login:
    callback_port: "{{ prometheus_controller_port }}"
  register: prometheus_login
  check_mode: false
  tags: [verify]

- name: Write the rules, targets and configuration
  paxos_files:
    files: "{{ lookup('ansible.builtin.template', 'files.yml.j2') | from_yaml }}"
    prune: ["{{ prometheus_directory }}/rules/paxos-*.yml"]
  register: prometheus_files

- name: Explain how to load the rules and targets
  ansible.builtin.debug:
    msg: >-
      Your Prometheus was not reconfigured or reloaded. Merge {{ prometheus_directory }}/snippet.yml into its
      configuration once, and reload it whenever the rules change.
  when: prometheus_install_method == 'existing'
