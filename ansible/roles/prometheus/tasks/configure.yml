---
- name: Install the client certificate
  ansible.builtin.import_tasks: certificate.yml

- name: Check whether Prometheus can reach benchmarks on the controller
  paxos_login:
    host_address: "{{ cluster_host.address }}"
    callback_port: "{{ prometheus_controller_port }}"
  register: prometheus_login
  check_mode: false
  tags: [verify]

# Prometheus watches these files, so it needs no reload.
- name: Write the scrape targets
  paxos_files:
    files:
      - "{{ prometheus_directory | deployment_record(cluster_host.base_port) }}"
      - {path: "{{ prometheus_directory }}/targets", state: directory, owner: "{{ prometheus_user }}"}
      - {path: "{{ prometheus_directory }}/targets/paxosnode.yml", content: "{{ lookup('ansible.builtin.template', 'targets-paxosnode.yml.j2') }}"}
      - {path: "{{ prometheus_directory }}/targets/machine.yml", content: "{{ lookup('ansible.builtin.template', 'targets-machine.yml.j2') }}"}
      - {path: "{{ prometheus_directory }}/targets/bankclient.yml", content: "{{ lookup('ansible.builtin.template', 'targets-bankclient.yml.j2') }}"}

- name: Write the rules
  paxos_files:
    files: "{{ lookup('ansible.builtin.template', 'rule-files.yml.j2') | from_yaml }}"
    prune: ["{{ prometheus_directory }}/rules/paxos-*.yml"]
  notify: Reload Prometheus

# Scrape jobs and receivers can contain credentials.
- name: Write Prometheus's configuration
  paxos_files:
    files:
      - path: "{{ prometheus_directory }}/prometheus.yml"
        secret: "{{ lookup('ansible.builtin.template', 'prometheus.yml.j2') }}"
        group: "{{ prometheus_group }}"
        mode: "0640"
        backup: true
        validate: "{{ prometheus_promtool }} check config --syntax-only %s"
  when: prometheus_install_method != 'existing'
  notify: Reload Prometheus

- name: Write Alertmanager's configuration
  paxos_files:
    files:
      - {path: "{{ prometheus_directory }}/targets/alertmanager.yml", content: "{{ lookup('ansible.builtin.template', 'targets-alertmanager.yml.j2') }}"}
      - path: "{{ prometheus_directory }}/alertmanager.yml"
        secret: "{{ lookup('ansible.builtin.template', 'alertmanager.yml.j2') }}"
        group: "{{ prometheus_group }}"
        mode: "0640"
        backup: true
        validate: amtool check-config %s
  when: prometheus_is_managed
  notify: Reload Alertmanager

- name: Write the standalone Prometheus's unit
  paxos_files:
    files:
      - {path: "{{ prometheus_directory }}/data", state: directory, owner: "{{ prometheus_user }}", mode: "0700"}
      - "{{ cluster_machine.facts | owner_check_file }}"
      - "{{ prometheus_service | unit_file(cluster_machine.facts) }}"
  when: prometheus_is_standalone
  notify: Restart Prometheus

- name: Write the target discovery's unit
  paxos_files:
    files:
      - "{{ cluster_machine.facts | owner_check_file }}"
      - "{{ prometheus_targets_service | unit_file(cluster_machine.facts) }}"
  when: inventory_hostname in groups['clients']
  notify: Restart the target discovery

- name: Write the configuration snippet for an existing server
  paxos_files:
    files: [{path: "{{ prometheus_directory }}/snippet.yml", secret: "{{ lookup('ansible.builtin.template', 'snippet.yml.j2') }}", mode: "0600"}]
  when: prometheus_install_method == 'existing'

- name: Explain how to load the rules and targets
  ansible.builtin.debug:
    msg: >-
      Your Prometheus was not reconfigured or reloaded. Merge {{ prometheus_directory }}/snippet.yml into its
      configuration once, and reload it whenever the rules change.
  when: prometheus_install_method == 'existing'
