---
- name: Detect an installed Grafana
  ansible.builtin.command:
    argv: [sh, -s, "{{ grafana_provisioning_files.datasource }}", "{{ grafana_provisioning_files.dashboards }}"]
    stdin: "{{ cluster_inspect_service_script }}"
  environment:
    PACKAGE: grafana
    MARKER: "{{ grafana_override_file }}"
    NAMES: grafana-server grafana
    PATHS: /etc/grafana/grafana.ini /var/lib/grafana/grafana.db
    PORT: "{{ grafana_port }}"
  register: grafana_inspection
  check_mode: false
  changed_when: false
