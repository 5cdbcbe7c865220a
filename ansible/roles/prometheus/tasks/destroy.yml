---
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
      ansible.builtin.apt:
        name: "{{ prometheus_packages }}"
        state: absent
        purge: true
      when: destroy_packages | default(false) | bool and prometheus_packages | length > 0

# On someone else's server, files with these names outside /etc/prometheus/paxos belong to its owner.
- name: Find the cluster's rules, targets and certificates
  ansible.builtin.find:
    paths: "{{ [prometheus_directory] | product(['certs', 'rules', 'targets']) | map('path_join') }}"
    patterns: "{{ ['ca.crt', 'prometheus.crt', 'prometheus.key', 'paxos-*.yml'] + prometheus_target_names | product(['.yml']) | map('join') }}"
  register: prometheus_cluster_files
  when: prometheus_is_managed and prometheus_state.managed

- name: Remove the cluster's rules, targets and certificates
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop: "{{ prometheus_cluster_files.files | default([]) | map(attribute='path') + ['/etc/prometheus/paxos'] }}"
