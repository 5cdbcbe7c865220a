---
# The reload comes first, because its signal would kill a process that has only just restarted.
- name: Reload Prometheus
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ prometheus_unit }}"
    state: reloaded
  when: prometheus_install_method != 'existing'

- name: Restart Prometheus
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ prometheus_unit }}"
    state: restarted

# paxos_service reloads the units that systemd reports as changed, but a new directory of overrides goes unreported.
- name: Load the override of Alertmanager's unit
  ansible.builtin.systemd_service:
    daemon_reload: true
  when: prometheus_is_managed
  listen: Restart Alertmanager

- name: Restart Alertmanager
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ prometheus_alertmanager_unit }}"
    state: restarted

- name: Restart the target discovery
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ cluster_layout.units['paxos-targets'] }}"
    state: restarted
