---
# The flags are written first because the packages start their services, by default on every interface.
- name: Write Prometheus's command-line flags
  paxos_files:
    files:
      - path: /etc/default/prometheus
        content: |
          # Written by ansible/deploy.yml.
          ARGS="{{ prometheus_flags | join(' ') }}"
  notify: Restart Prometheus

- name: Write Alertmanager's command-line flags
  paxos_files:
    files:
      - path: /etc/default/prometheus-alertmanager
        content: |
          # Written by ansible/deploy.yml. The empty cluster address closes the gossip port.
          ARGS="--web.listen-address={{ prometheus_alertmanager_listen_address }}:{{ prometheus_alertmanager_port }} --cluster.listen-address="
  notify: Restart Alertmanager

- name: Install the Prometheus and Alertmanager packages
  paxos_apt:
    name: [prometheus, prometheus-alertmanager]
    install_recommends: false
    update_cache: "{{ node_exporter_package | default({}) is not changed }}" # That task has just updated it.
  when: not prometheus_is_installed and not ansible_check_mode
