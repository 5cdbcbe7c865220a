---
# destroy.yml removes a standalone server together with the cluster's other units and directories.
- name: Remove the files for an existing server
  paxos_files:
    files: [{path: "/etc/prometheus/paxos{{ cluster_layout.suffix }}", state: absent}]
  when: cluster_machine.facts.is_root

- name: Skip a package that cannot be this cluster's
  ansible.builtin.meta: end_role
  when: not cluster_machine.facts.can_install_packages or prometheus_owner | length > 0

- name: Inspect the host
  ansible.builtin.import_tasks: inspect.yml

- name: Remove the servers that this role installed
  when: prometheus_is_managed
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

    - name: Purge the Prometheus and Alertmanager packages
      paxos_apt:
        name: "{{ prometheus_packages }}"
        state: absent
        purge: true
      when: destroy_packages | default(false) | bool and prometheus_packages | length > 0

# On someone else's server, files with these names belong to its owner.
- name: Remove the cluster's rules, targets and certificates
  paxos_files:
    files: "{{ ['/etc/prometheus'] | product(prometheus_own_files | flatten) | map('path_join') | absent_files }}"
    prune: [/etc/prometheus/rules/paxos-*.yml]
  vars:
    prometheus_own_files:
      - [certs/ca.crt, certs/prometheus.crt, certs/prometheus.key]
      - [targets/paxosnode.yml, targets/machine.yml, targets/bankclient.yml, targets/alertmanager.yml]
      - deployment.json
  when: prometheus_is_managed and prometheus_state.managed
