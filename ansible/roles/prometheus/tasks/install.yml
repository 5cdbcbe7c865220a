---
# The flags are written first because the packages start their services, by default on every interface.
- name: Write Prometheus's command-line flags
  paxos.twisted.paxos_files:
    files:
      - path: /etc/default/prometheus
        content: |
          # Written by ansible/deploy.yml.
          ARGS="{{ prometheus_flags | join(' ') }}"
  notify: Restart Prometheus

- name: Write Alertmanager's command-line flags
  paxos.twisted.paxos_files:
    files:
      - path: /etc/default/prometheus-alertmanager
        content: |
          # Written by ansible/deploy.yml.
          ARGS="{{ prometheus_alertmanager_flags | join(' ') }}"
      - "{{ prometheus_alertmanager_wrapper }}"
      - path: "{{ prometheus_alertmanager_override }}"
        content: |
          # Written by ansible/deploy.yml.
          [Service]
          ExecStart=
          ExecStart=/bin/bash {{ prometheus_alertmanager_wrapper.path }} /usr/bin/prometheus-alertmanager $ARGS
          SyslogIdentifier=prometheus-alertmanager
  notify: Restart Alertmanager

- name: Install the Prometheus and Alertmanager packages
  paxos.twisted.paxos_apt:
    name: [prometheus, prometheus-alertmanager]
    install_recommends: false
    state: latest # An installed version may be too old.
    cache_valid_time: 600
  when: not prometheus_is_installed and not ansible_check_mode
