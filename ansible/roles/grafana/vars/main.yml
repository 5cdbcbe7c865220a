---
grafana_may_install: "{{ grafana_install_method in ['auto', 'repo', 'file'] }}"
grafana_download_failed: "{{ grafana_probe.status | default(200) != 200 }}"
grafana_download_error: "{{ grafana_probe.msg | regex_replace('^.*<urlopen error |>$', '') }}"
grafana_is_managed: "{{ grafana_may_install and not grafana_download_failed }}"
grafana_has_service: "{{ grafana_is_managed and not ansible_check_mode }}"
grafana_override_file: /etc/systemd/system/grafana-server.service.d/paxos.conf
# This is outside /etc/grafana, where every package upgrade resets owners and modes.
grafana_environment_file: /etc/default/grafana-server-paxos
grafana_provisioning_files:
  datasource: "{{ grafana_config_dir }}/provisioning/datasources/paxos.yml"
  dashboards: "{{ grafana_config_dir }}/provisioning/dashboards/paxos.yml"
grafana_admin_password: "{{ lookup('ansible.builtin.file', grafana_admin_password_file) }}"
grafana_listens_everywhere: "{{ grafana_listen_address in ['', '0.0.0.0', '::'] }}"
grafana_api_url: http://{{ ('127.0.0.1' if grafana_listens_everywhere else grafana_listen_address) | host_port(grafana_port) }}/api
grafana_dashboard_paths: "{{ grafana_source_dashboards.files | map(attribute='path') | sort }}"
grafana_dashboard_names: "{{ grafana_dashboard_paths | map('relpath', grafana_dashboards) }}"
grafana_dashboard_uids: "{{ query('ansible.builtin.file', *grafana_dashboard_paths) | map('from_json') | map(attribute='uid') }}"
grafana_state: "{{ grafana_inspection.stdout | from_yaml }}"
