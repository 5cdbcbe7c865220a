---
prometheus_install_method: "{{ 'package' if cluster_machine.facts.use_packages.prometheus else 'standalone' }}"
prometheus_archive: https://github.com/prometheus/prometheus/releases/download/v3.13.7/prometheus-3.13.7.linux-{{ cluster_go_architecture }}.tar.gz
prometheus_checksum: "{{ 'sha256:' ~ prometheus_archive | dirname ~ '/sha256sums.txt' if prometheus_archive is match('https://') else '' }}"
prometheus_binary: ""
prometheus_controller_port: "{{ cluster_host.controller_port }}"
prometheus_listen_address: "127.0.0.1"
prometheus_port: "{{ cluster_host.prometheus_port }}"
prometheus_retention: 15d
prometheus_retention_size: "{{ '8GB' if cluster_machine.facts.is_root else '512MB' }}"
prometheus_extra_scrape_configs: []
prometheus_runbook_url: ""
prometheus_alert_webhook: ""
prometheus_alertmanager_enabled: false
prometheus_alertmanager_archive: >-
  https://github.com/prometheus/alertmanager/releases/download/v0.35.0/alertmanager-0.35.0.linux-{{ cluster_go_architecture }}.tar.gz
prometheus_alertmanager_checksum: >-
  {{ 'sha256:' ~ prometheus_alertmanager_archive | dirname ~ '/sha256sums.txt' if prometheus_alertmanager_archive is match('https://') else '' }}
prometheus_alertmanager_binary: ""
prometheus_alertmanager_listen_address: "127.0.0.1"
prometheus_alertmanager_port: "{{ cluster_host.alertmanager_port }}"
prometheus_alertmanager_config: "{{ prometheus_source_dir }}/alertmanager.yml"
prometheus_user: "{{ cluster_layout.monitoring_account if prometheus_install_method == 'standalone' else 'prometheus' }}"
prometheus_group: "{{ cluster_layout.monitoring_account if prometheus_install_method == 'standalone' else 'prometheus' }}"
prometheus_source_dir: "{{ cluster_source_dir | paxos.twisted.resource_path('prometheus') }}"
