---
# destroy.yml removes the standalone servers together with the cluster's other units and directories.
- name: Skip a host without root
  ansible.builtin.meta: end_role
  when: not cluster_machine.facts.is_root

- name: Find the installed rules
  ansible.builtin.import_tasks: find_rules.yml
  vars:
    prometheus_rule_directories: [/etc/prometheus/rules, "{{ prometheus_existing_directory }}/rules"]

- name: Remove the files for an existing server
  paxos.twisted.paxos_remove:
    directories:
      - path: "{{ prometheus_existing_directory }}"
        files: "{{ prometheus_own_files + ['snippet.yml'] + prometheus_own_rules | map('relpath', prometheus_existing_directory) }}"
  vars:
    prometheus_own_rules: "{{ prometheus_written_rules.stdout_lines | select('match', prometheus_existing_directory | regex_escape ~ '/') }}"
  register: prometheus_removal

- name: Skip a package that cannot be this cluster's
  ansible.builtin.meta: end_role
  when: >-
    not cluster_machine.facts.can_install_packages or prometheus_owner | length > 0 or prometheus_install_method == 'existing'
    or not (prometheus_is_managed or cluster_machine.facts.package_owners.prometheus)

- name: Inspect the host
  ansible.builtin.import_tasks: inspect.yml

- name: Remove the servers that this role installed
  vars:
    prometheus_packages: >-
      {{ {'prometheus': prometheus_state, 'prometheus-alertmanager': prometheus_alertmanager_state} | dict2items
         | selectattr('value.managed') | selectattr('value.installed') | rejectattr('value.foreign_files') | map(attribute='key') }}
  block:
    - name: Stop and disable Prometheus and Alertmanager
      ansible.builtin.systemd_service:
        name: "{{ item }}.service"
        enabled: false
        state: stopped
      loop: "{{ prometheus_packages }}"

    - name: Remove Alertmanager's configuration, which has the webhook's URL
      paxos.twisted.paxos_files:
        files: >-
          {{ [prometheus_alertmanager_override, '/etc/prometheus/redact-urls.sh'] | paxos.twisted.absent_files
             + ['/etc/prometheus/alertmanager.yml', '/etc/prometheus/alertmanager.yml~'] | paxos.twisted.absent_files
             + [prometheus_alertmanager_override | dirname] | paxos.twisted.absent_files(if_empty=true) }}
      when: "'prometheus-alertmanager' in prometheus_packages"

    - name: Reload systemd
      ansible.builtin.systemd_service:
        daemon_reload: true
      when: "'prometheus-alertmanager' in prometheus_packages"

    - name: Purge the Prometheus and Alertmanager packages
      paxos.twisted.paxos_apt:
        name: "{{ prometheus_packages }}"
        state: absent
        purge: true
      when: destroy_packages | default(false) | bool and prometheus_packages | length > 0

# On someone else's server, files with these names belong to its owner.
- name: Remove the cluster's rules, targets and certificates
  paxos.twisted.paxos_files:
    files: >-
      {{ (prometheus_written_rules.stdout_lines | select('match', '/etc/prometheus/rules/')
          + ['/etc/prometheus'] | product(prometheus_own_files) | map('path_join')) | paxos.twisted.absent_files
         + ['/etc/prometheus/runbooks.d'] | paxos.twisted.absent_files(if_empty=true) }}
  when: prometheus_state.managed
