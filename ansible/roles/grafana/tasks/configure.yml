---
# Grafana polls the dashboards' directory, so changed dashboards need no restart.
- name: Write the dashboards
  paxos.twisted.paxos_files:
    files: "{{ grafana_dashboard_files }}"
    prune: ["{{ grafana_config_dir }}/paxos/**/*.json"]

- name: Write the provisioning files
  paxos.twisted.paxos_files:
    files:
      - {path: "{{ grafana_provisioning_files.datasource }}", content: "{{ lookup('ansible.builtin.template', 'datasource.yml.j2') }}"}
      - {path: "{{ grafana_provisioning_files.dashboards }}", content: "{{ lookup('ansible.builtin.template', 'dashboards.yml.j2') }}"}
  notify: Restart Grafana
