---
node_exporter_enabled: true
node_exporter_port: 9100
node_exporter_install_method: package
node_exporter_listen_address: "{{ ansible_host | default(inventory_hostname) }}"
