---
grafana_may_install: "{{ grafana_install_method in ['auto', 'repo', 'file'] }}"
grafana_download_failed: "{{ grafana_probe.status | default(200) != 200 }}"
grafana_download_error: "{{ grafana_probe.msg | regex_replace('^.*<urlopen error |>$', '') }}"
grafana_is_managed: "{{ grafana_may_install and not grafana_download_failed }}"
grafana_is_standalone: "{{ grafana_install_method == 'standalone' }}"
grafana_program:
  name: grafana
  source: "{{ grafana_archive }}"
  checksum: "{{ grafana_checksum }}"
  binary: "{{ grafana_binary }}"
  port: "{{ grafana_port }}"
grafana_executable: "{{ grafana_binary or grafana_program | paxos.twisted.archive_dir(cluster_layout) ~ '/bin/grafana' }}"
grafana_home: "{{ grafana_executable | dirname | dirname if grafana_is_standalone else '/usr/share/grafana' }}"
grafana_account: "{{ cluster_layout.monitoring_account if grafana_is_standalone else 'grafana' }}"
grafana_is_ours: "{{ grafana_is_managed or grafana_is_standalone }}"
grafana_has_service: "{{ grafana_is_ours and not ansible_check_mode }}"
grafana_unit: "{{ cluster_layout.units['paxos-grafana'] if grafana_is_standalone else 'grafana-server.service' }}"
grafana_environment: >-
  {{ grafana_settings | combine({'GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH': grafana_overview} if grafana_has_overview else {}) }}
grafana_overview: "{{ grafana_config_dir }}/paxos/Paxos/overview.json"
# Custom dashboards may lack that file, and Grafana's start page would then show an error.
grafana_has_overview: "{{ (grafana_dashboard_source ~ '/Paxos/overview.json') is file }}"
grafana_settings:
  GF_SERVER_HTTP_ADDR: "{{ grafana_listen_address }}"
  GF_SERVER_HTTP_PORT: "{{ grafana_port }}"
  GF_SERVER_ROOT_URL: "{{ grafana_root_url }}"
  GF_AUTH_ANONYMOUS_ENABLED: "{{ grafana_anonymous | bool | lower }}"
  GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
  GF_USERS_ALLOW_SIGN_UP: "false"
  GF_SNAPSHOTS_ENABLED: "false"
  GF_DASHBOARDS_MIN_REFRESH_INTERVAL: 1s
  GF_ANALYTICS_REPORTING_ENABLED: "false"
  GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
  GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
  # By default, every start downloads the latest versions of several plugins. The one for Prometheus comes with Grafana.
  GF_PLUGINS_PREINSTALL_DISABLED: "true"
grafana_standalone_environment:
  GF_PATHS_DATA: "{{ grafana_config_dir }}/data"
  GF_PATHS_LOGS: "{{ grafana_config_dir }}/data/log"
  GF_PATHS_PLUGINS: "{{ grafana_config_dir }}/data/plugins"
  GF_PATHS_PROVISIONING: "{{ grafana_config_dir }}/provisioning"
  GF_LOG_MODE: file
  # Browsers send a host's cookies to all of its ports.
  GF_AUTH_LOGIN_COOKIE_NAME: grafana_session_{{ grafana_port }}
grafana_override_file: /etc/systemd/system/grafana-server.service.d/paxos.conf
# This is outside /etc/grafana, where every package upgrade resets owners and modes, and outside cluster_data_root, because
# systemd reads it before the ownership check.
grafana_environment_file: "{{ cluster_layout.startup_dir ~ '/grafana.env' if grafana_is_standalone else '/etc/default/grafana-server-paxos' }}"
grafana_pin_file: /etc/apt/preferences.d/paxos-grafana
grafana_provisioning_files:
  datasource: "{{ grafana_config_dir }}/provisioning/datasources/paxos.yml"
  dashboards: "{{ grafana_config_dir }}/provisioning/dashboards/paxos.yml"
grafana_password_path: "{{ [cluster_base_dir, grafana_admin_password_file | expanduser] | path_join }}"
grafana_admin_password: "{{ lookup('ansible.builtin.file', grafana_password_path) }}"
grafana_listens_everywhere: "{{ grafana_listen_address in ['', '0.0.0.0', '::'] }}"
grafana_server_url: http://{{ (cluster_host.address if grafana_listens_everywhere else grafana_listen_address) | paxos.twisted.host_port(grafana_port) }}
# Browsers reach a server on another host's loopback interface through the first port of the printed tunnel.
grafana_browser_url: >-
  {{ 'http://127.0.0.1:' ~ cluster_tunnel_port if grafana_listen_address in ['127.0.0.1', '::1'] and ansible_connection | default('ssh') != 'local'
     else grafana_server_url }}
grafana_api_url: http://{{ ('127.0.0.1' if grafana_listens_everywhere else grafana_listen_address) | paxos.twisted.host_port(grafana_port) }}/api
# cluster_source may hold only the Python packages. The checkout that contains this role is the fallback.
grafana_own_dashboards: "{{ cluster_source_dir | paxos.twisted.resource_path('grafana/dashboards') }}"
# In the collection grafana.grafana, the same variable is a list.
grafana_dashboard_source: "{{ grafana_dashboards if grafana_dashboards is string else grafana_own_dashboards }}"
grafana_dashboard_files: >-
  {{ grafana_dashboard_source | paxos.twisted.list_files('**/*.json') | paxos.twisted.copy_files(grafana_dashboard_source, grafana_config_dir ~ '/paxos') }}
grafana_dashboard_uids: "{{ grafana_dashboard_files | map(attribute='content') | map('from_json') | map(attribute='uid') }}"
# This succeeds if the installed package has the version $1 or a later one.
grafana_version_test: >-
  dpkg --compare-versions "$(dpkg-query --show --showformat='${Version}' grafana)" ge "$1"
grafana_state: "{{ grafana_inspection.stdout | from_yaml }}"
# The other cluster that the packaged service serves, or "".
grafana_owner: "{{ [cluster_machine.facts.package_owners.grafana] | reject('equalto', cluster_name | string) | join }}"
