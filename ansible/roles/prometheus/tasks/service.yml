---
- name: Enable and start the monitoring services, and apply changes
  paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ item.unit }}"
    enabled: true
    state: >-
      {{ 'restarted' if prometheus_changes | select('search', item.restart) | length > 0
         else 'reloaded' if prometheus_changes | select('search', item.reload) | length > 0 else 'started' }}
  vars:
    prometheus_changes: "{{ prometheus_flag_files.changed_paths | default([]) + prometheus_files.changed_paths }}"
  # The patterns match the files whose change requires a restart or a reload.
  loop:
    - unit: "{{ prometheus_unit }}"
      restart: /default/prometheus$|/paxos-prometheus[^/]*$
      reload: /rules/|/prometheus.yml$
      is_used: "{{ prometheus_install_method != 'existing' }}"
    - unit: prometheus-alertmanager.service
      restart: /default/prometheus-alertmanager$
      reload: /alertmanager.yml$
      is_used: "{{ prometheus_is_managed }}"
    - unit: "{{ cluster_layout.units['paxos-targets'] }}"
      restart: /paxos-targets[^/]*$
      reload: ^$
      is_used: "{{ inventory_hostname in groups['clients'] }}"
  loop_control:
    label: "{{ item.unit }}"
  when: item.is_used

- name: Remove superseded versions of Prometheus
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop: "{{ prometheus_program | superseded_archives(cluster_machine.facts) }}"
