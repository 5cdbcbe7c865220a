---
grafana_install_method: repo
grafana_package_file: ""
grafana_version: 12.*
grafana_repo: https://apt.grafana.com
grafana_repo_key: https://apt.grafana.com/gpg.key
grafana_port: 3000
grafana_folder: /etc/grafana
grafana_prometheus_url: http://127.0.0.1:{{ prometheus_port | default(9090) }}
grafana_dashboards: "{{ playbook_dir | dirname }}/grafana/dashboards"
grafana_anonymous: true
