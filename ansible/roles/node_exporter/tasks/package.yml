---
# This comes first because the package starts the service, by default on every interface.
- name: Write the node exporter's command-line flags
  paxos_files:
    files:
      - path: /etc/default/prometheus-node-exporter
        content: |
          # Written by ansible/deploy.yml for cluster {{ cluster_name }}
          ARGS="{{ node_exporter_listen_flag }}"
  notify: Restart the node exporter

- name: Install the node exporter
  paxos_apt:
    name: prometheus-node-exporter
    install_recommends: false
    update_cache: true
  register: node_exporter_package
  when: not node_exporter_state.installed and not ansible_check_mode
