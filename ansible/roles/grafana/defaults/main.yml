---
grafana_install_method: "{{ 'repo' if cluster_machine.facts.use_packages.grafana else 'standalone' }}"
grafana_archive: https://dl.grafana.com/oss/release/grafana-12.4.17.linux-{{ cluster_go_architecture }}.tar.gz
grafana_checksum: "{{ 'sha256:' ~ grafana_archive ~ '.sha256' if grafana_archive is match('https://') else '' }}"
grafana_binary: ""
grafana_package_file: ""
grafana_version: 12.*
grafana_repo: https://apt.grafana.com
grafana_repo_key: "{{ grafana_repo }}/gpg.key"
# Grafana requires an IP address here, so a host that the inventory lists by name listens on every interface.
grafana_listen_address: >-
  {{ '127.0.0.1' if cluster_monitoring_loopback | bool else cluster_host.address if cluster_host.address is match('[0-9.]+$') else '0.0.0.0' }}
grafana_port: "{{ cluster_host.grafana_port }}"
grafana_root_url: "{{ cluster_grafana_url | default(grafana_browser_url, true) }}"
grafana_admin_password_file: "{{ cluster_secrets_dir }}/grafana-admin-password"
grafana_anonymous: false
grafana_config_dir: >-
  {{ cluster_layout.monitoring_dir ~ '/grafana'
     if grafana_install_method == 'standalone' or (grafana_install_method != 'existing' and not cluster_machine.facts.use_packages.grafana)
     else '/etc/grafana' }}
grafana_prometheus_url: http://127.0.0.1:{{ cluster_host.prometheus_port }}
grafana_dashboards: "{{ grafana_own_dashboards }}"
