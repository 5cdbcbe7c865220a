---
node_exporter_is_managed: "{{ node_exporter_enabled | bool and node_exporter_install_method == 'package' }}"
node_exporter_state: "{{ node_exporter_inspection.stdout | from_yaml }}"
node_exporter_is_standalone: "{{ node_exporter_enabled | bool and node_exporter_install_method == 'standalone' }}"
node_exporter_unit: "{{ cluster_layout.units['paxos-node-exporter'] if node_exporter_is_standalone else 'prometheus-node-exporter.service' }}"
node_exporter_program:
  name: node_exporter
  source: "{{ node_exporter_archive }}"
  checksum: "{{ node_exporter_checksum }}"
  binary: "{{ node_exporter_binary }}"
  port: "{{ node_exporter_port }}"
node_exporter_executable: "{{ node_exporter_binary or node_exporter_program | paxos.twisted.archive_dir(cluster_layout) ~ '/node_exporter' }}"
node_exporter_flags: >-
  {{ ['--web.listen-address=' ~ node_exporter_listen_address | paxos.twisted.host_port(node_exporter_port)]
     + ([node_exporter_tls_flag ~ '=' ~ node_exporter_tls_dir ~ '/web.yml'] if node_exporter_is_private else []) }}
# The textfile collector publishes the backups' times and any benchmark's metrics, so host metrics need credentials too.
# The prometheus role decides in the same way which targets use HTTPS.
node_exporter_is_private: >-
  {{ cluster_security == 'tls' and (node_exporter_is_managed or node_exporter_is_standalone) and not node_exporter_anonymous | bool }}
node_exporter_package_tls_dir: /etc/paxos-node-exporter
node_exporter_tls_dir: "{{ cluster_layout.monitoring_dir ~ '/node-exporter-tls' if node_exporter_is_standalone else node_exporter_package_tls_dir }}"
node_exporter_tls_settings:
  cert_file: "{{ node_exporter_tls_dir }}/server.pem"
  key_file: "{{ node_exporter_tls_dir }}/server.pem"
  client_auth_type: RequireAndVerifyClientCert
  client_ca_file: "{{ node_exporter_tls_dir }}/ca.crt"
node_exporter_group: "{{ cluster_layout.monitoring_account if node_exporter_is_standalone else 'prometheus' }}"
node_exporter_package_state: "{{ cluster_machine.facts.packages.node_exporter.state | default('installed') }}"
# The flag had another name before version 1.5. Such a package is never chosen, but an existing deployment keeps it.
node_exporter_tls_flag: >-
  {{ '--web.config' if node_exporter_is_managed and node_exporter_state.installed and node_exporter_package_state in ['too old', 'unknown']
     else '--web.config.file' }}
node_exporter_override_file: /etc/systemd/system/prometheus-node-exporter.service.d/paxos.conf
# The other cluster that the packaged service serves, or "".
node_exporter_owner: "{{ [cluster_machine.facts.package_owners.node_exporter] | reject('equalto', cluster_name | string) | join }}"
