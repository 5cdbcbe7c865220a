---
prometheus_install_method: package
prometheus_listen_address: "0.0.0.0"
prometheus_port: 9090
prometheus_retention: 15d
prometheus_extra_scrape_configs: []
prometheus_runbook_url: https://github.com/paxos-twisted/paxos-twisted/blob/main/docs/runbooks.md
prometheus_alertmanager_listen_address: "127.0.0.1"
prometheus_alertmanager_port: 9093
prometheus_alertmanager_config: "{{ prometheus_source_dir }}/alertmanager.yml"
prometheus_user: prometheus
prometheus_group: prometheus
# cluster_source may hold only the Python packages. The checkout that contains this role is the fallback.
prometheus_source_dir: >-
  {{ (cluster_source if (cluster_source ~ '/prometheus') is directory else (role_path ~ '/../../..') | realpath) ~ '/prometheus' }}
