---
- name: Detect an installed node exporter
  ansible.builtin.command:
    argv: [sh, -s]
    stdin: "{{ cluster_inspect_service_script }}"
  environment:
    PACKAGE: prometheus-node-exporter
    MARKER: /etc/default/prometheus-node-exporter
    NAMES: prometheus-node-exporter node_exporter
    PORT: "{{ node_exporter_port }}"
  register: node_exporter_inspection
  check_mode: false
  changed_when: false
