---
- name: Detect an installed Prometheus
  paxos_monitoring_info:
    service: prometheus
    port: "{{ prometheus_port }}"
    files: [/etc/prometheus/prometheus.yml]
  register: prometheus_state

- name: Detect an installed Alertmanager
  paxos_monitoring_info:
    service: alertmanager
    port: "{{ prometheus_alertmanager_port }}"
    files: [/etc/prometheus/alertmanager.yml]
    # Earlier releases copied this file without adding a marker.
    checksums: ["{{ lookup('ansible.builtin.file', prometheus_alertmanager_config, rstrip=false) | hash('sha256') }}"]
  register: prometheus_alertmanager_state
