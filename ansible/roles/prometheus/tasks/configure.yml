---
- name: Install the client certificate
  ansible.builtin.import_tasks: certificate.yml

# Prometheus reads these files while it runs, so it needs no reload.
- name: Write the targets and the runbooks
  paxos.twisted.paxos_files:
    files:
      - "{{ prometheus_directory | paxos.twisted.deployment_record(cluster_host.base_port) }}"
      - {path: "{{ prometheus_directory }}/targets", state: directory, owner: "{{ prometheus_user }}"}
      - {path: "{{ prometheus_directory }}/targets/paxosnode.yml", content: "{{ lookup('ansible.builtin.template', 'targets-paxosnode.yml.j2') }}"}
      - {path: "{{ prometheus_directory }}/targets/machine.yml", content: "{{ lookup('ansible.builtin.template', 'targets-machine.yml.j2') }}"}
      - {path: "{{ prometheus_directory }}/targets/bankclient.yml", content: "{{ lookup('ansible.builtin.template', 'targets-bankclient.yml.j2') }}"}
      - {path: "{{ prometheus_directory }}/targets/alertmanager.yml", content: "{{ lookup('ansible.builtin.template', 'targets-alertmanager.yml.j2') }}"}
      - {path: "{{ prometheus_directory }}/runbooks.d/runbooks.html", content: "{{ prometheus_docs_dir | paxos.twisted.render_runbooks }}"}

- name: Find the installed rules
  ansible.builtin.import_tasks: find_rules.yml
  vars:
    prometheus_rule_directories: ["{{ prometheus_directory }}/rules"]

- name: Write the rules
  paxos.twisted.paxos_files:
    files: "{{ lookup('ansible.builtin.template', 'rule-files.yml.j2') | from_yaml }}"
  notify: Reload Prometheus

# Scrape jobs and receivers can contain credentials.
- name: Write Prometheus's configuration
  paxos.twisted.paxos_files:
    files:
      - path: "{{ prometheus_directory }}/prometheus.yml"
        secret: "{{ lookup('ansible.builtin.template', 'prometheus.yml.j2') }}"
        group: "{{ prometheus_group }}"
        mode: "0640"
        backup: true
        validate: "{{ prometheus_promtool }} check config --syntax-only %s"
  when: prometheus_install_method != 'existing'
  notify: Reload Prometheus

- name: Configure Alertmanager
  ansible.builtin.import_tasks: alertmanager.yml

- name: Write the standalone Prometheus's unit
  paxos.twisted.paxos_files:
    files:
      - {path: "{{ prometheus_directory }}/data", state: directory, owner: "{{ prometheus_user }}", mode: "0700"}
      - "{{ cluster_machine.facts | paxos.twisted.owner_check_file }}"
      - "{{ prometheus_service | paxos.twisted.unit_file(cluster_machine.facts) }}"
  when: prometheus_is_standalone
  notify: Restart Prometheus

- name: Write the target discovery's unit
  paxos.twisted.paxos_files:
    files:
      - "{{ cluster_machine.facts | paxos.twisted.owner_check_file }}"
      - "{{ prometheus_targets_service | paxos.twisted.unit_file(cluster_machine.facts) }}"
  when: inventory_hostname in groups['clients']
  notify: Restart the target discovery

- name: Write the configuration snippet for an existing server
  paxos.twisted.paxos_files:
    files: [{path: "{{ prometheus_directory }}/snippet.yml", secret: "{{ lookup('ansible.builtin.template', 'snippet.yml.j2') }}", mode: "0600"}]
  when: prometheus_install_method == 'existing'

- name: Explain how to load the rules and targets
  ansible.builtin.debug:
    msg: >-
      Your Prometheus was not reconfigured or reloaded. Merge {{ prometheus_directory }}/snippet.yml into its
      configuration once, and reload it whenever the rules change.
      {{ '' if prometheus_runbook_url else 'To make it serve the runbooks, add the flag --web.user-assets=%s/runbooks.d' | format(prometheus_directory) }}
  when: prometheus_install_method == 'existing'
