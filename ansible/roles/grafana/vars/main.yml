---
grafana_has_service: >-
  {{ grafana_install_method != 'none' and (not ansible_check_mode or grafana_server.stat.exists) }}
grafana_names: "{{ grafana_ours.files | map(attribute='path') | map('relpath', grafana_dashboards) | sort }}"
grafana_settings:
  - path: "{{ grafana_folder }}/provisioning/datasources/paxos.yml"
    content: "{{ lookup('ansible.builtin.template', 'datasource.yml.j2') }}"
    notify: Restart Grafana
  - path: "{{ grafana_folder }}/provisioning/dashboards/paxos.yml"
    content: "{{ lookup('ansible.builtin.template', 'dashboards.yml.j2') }}"
    notify: Restart Grafana
