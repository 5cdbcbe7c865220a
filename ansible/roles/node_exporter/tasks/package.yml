---
# This comes first because the package starts the service, by default on every interface.
- name: Write the node exporter's command-line flags and systemd override
  paxos.twisted.paxos_files:
    files:
      - path: /etc/default/prometheus-node-exporter
        content: |
          # Written by ansible/deploy.yml for cluster {{ cluster_name }}
          ARGS="{{ node_exporter_flags | join(' ') }}"
      # The exporter exits if its address does not exist yet, and the package's unit gives up within a second. The
      # order alone is not enough, because not every network manager holds that target back.
      - path: "{{ node_exporter_override_file }}"
        content: |
          # Written by ansible/deploy.yml.
          [Unit]
          Wants=network-online.target
          After=network-online.target

          [Service]
          Restart=always
          RestartSec=5
  notify: [Load the node exporter's override, Restart the node exporter]

- name: Install the node exporter
  paxos.twisted.paxos_apt:
    name: prometheus-node-exporter
    state: latest
    install_recommends: false
    update_cache: true
    cache_valid_time: 300 # The preflight checks may have just updated it.
  when: (not node_exporter_state.installed or node_exporter_package_state == 'available') and not ansible_check_mode
  notify: Restart the node exporter
