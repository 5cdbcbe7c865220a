---
node_exporter_enabled: true
node_exporter_anonymous: false
node_exporter_port: "{{ cluster_host.node_exporter_port }}"
node_exporter_install_method: "{{ 'package' if cluster_machine.facts.use_packages.node_exporter else 'standalone' }}"
node_exporter_listen_address: "{{ cluster_host.address }}"
node_exporter_archive: >-
  https://github.com/prometheus/node_exporter/releases/download/v1.9.1/node_exporter-1.9.1.linux-{{ cluster_go_architecture }}.tar.gz
node_exporter_checksum: "{{ 'sha256:' ~ node_exporter_archive | dirname ~ '/sha256sums.txt' if node_exporter_archive is match('https://') else '' }}"
node_exporter_binary: ""
