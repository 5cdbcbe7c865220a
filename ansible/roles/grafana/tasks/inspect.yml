---
- name: Detect an installed Grafana
  paxos_monitoring_info:
    service: grafana
    port: "{{ grafana_port }}"
    files: "{{ grafana_provisioning_files.values() | list }}"
  register: grafana_state
