---
node_exporter_is_managed: "{{ node_exporter_enabled | bool and node_exporter_install_method == 'package' }}"
node_exporter_state: "{{ node_exporter_inspection.stdout | from_yaml }}"
