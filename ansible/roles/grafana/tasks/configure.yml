---
# Grafana polls the dashboards' directory, so changed dashboards need no restart.
- name: Write the dashboards and the provisioning files
  paxos_files:
    files: "{{ grafana_dashboard_files + grafana_files }}"
    prune: ["{{ grafana_config_dir }}/paxos/**/*.json"]
  vars:
    grafana_files:
      - {path: "{{ grafana_provisioning_files.datasource }}", content: "{{ lookup('ansible.builtin.template', 'datasource.yml.j2') }}"}
      - {path: "{{ grafana_provisioning_files.dashboards }}", content: "{{ lookup('ansible.builtin.template', 'dashboards.yml.j2') }}"}
  register: grafana_provisioning
