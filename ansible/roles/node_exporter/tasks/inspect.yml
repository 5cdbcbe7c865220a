---
- name: Detect an installed node exporter
  paxos_monitoring_info:
    service: node_exporter
    port: "{{ node_exporter_port }}"
  register: node_exporter_state
