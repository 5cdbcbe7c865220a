---
grafana_install_method: repo
grafana_package_file: ""
grafana_version: 12.*
grafana_repo: https://apt.grafana.com
grafana_repo_key: "{{ grafana_repo }}/gpg.key"
# Grafana requires an IP address here, so a host that the inventory lists by name listens on every interface.
grafana_listen_address: "{{ ansible_host if ansible_host | default('') is match('[0-9.]+$') else '0.0.0.0' }}"
grafana_port: 3000
grafana_admin_password_file: "{{ cluster_cert_dir }}/grafana-admin-password"
grafana_anonymous: true
grafana_config_dir: /etc/grafana
grafana_prometheus_url: http://127.0.0.1:{{ prometheus_port | default(9090) }}
# cluster_source may hold only the Python packages. The checkout that contains this role is the fallback.
grafana_dashboards: >-
  {{ (cluster_source if (cluster_source ~ '/grafana') is directory else (role_path ~ '/../../..') | realpath) ~ '/grafana/dashboards' }}
