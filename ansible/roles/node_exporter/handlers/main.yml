---
- name: Restart the node exporter
  paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ node_exporter_unit }}"
    state: restarted
