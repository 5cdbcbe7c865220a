---
# systemd does not report a loaded unit as outdated when it gets its first override, so the restart would not load that.
- name: Load the node exporter's override
  ansible.builtin.systemd_service:
    daemon_reload: true

- name: Restart the node exporter
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ node_exporter_unit }}"
    state: restarted
