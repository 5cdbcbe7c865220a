---
# Reloads come first, because their signal would kill a process that has only just restarted.
- name: Reload Prometheus
  paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ prometheus_unit }}"
    state: reloaded
  when: prometheus_install_method != 'existing'

- name: Reload Alertmanager
  paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ prometheus_alertmanager_unit }}"
    state: reloaded

- name: Restart Prometheus
  paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ prometheus_unit }}"
    state: restarted

- name: Restart Alertmanager
  paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ prometheus_alertmanager_unit }}"
    state: restarted

- name: Restart the target discovery
  paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ cluster_layout.units['paxos-targets'] }}"
    state: restarted
