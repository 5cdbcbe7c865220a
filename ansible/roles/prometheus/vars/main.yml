---
prometheus_rule_files: "{{ query('ansible.builtin.fileglob', prometheus_files ~ '/rules/*.yml') | map('basename') | sort }}"
prometheus_rules: >-
  {{ prometheus_rule_files
     | copies(prometheus_files ~ '/rules', '/etc/prometheus/rules', validate='promtool check rules %s', notify='Reload Prometheus') }}
prometheus_folders:
  - {path: /etc/prometheus/rules}
  - {path: /etc/prometheus/targets, owner: prometheus}
prometheus_config: "{{ lookup('ansible.builtin.file', prometheus_files ~ '/prometheus.yml') }}"
prometheus_settings:
  - {path: /etc/prometheus/targets/paxosnode.yml, content: "{{ lookup('ansible.builtin.template', 'targets-paxosnode.yml.j2') }}"}
  - {path: /etc/prometheus/targets/machine.yml, content: "{{ lookup('ansible.builtin.template', 'targets-machine.yml.j2') }}"}
  - {path: /etc/prometheus/targets/alertmanager.yml, content: "{{ lookup('ansible.builtin.template', 'targets-alertmanager.yml.j2') }}"}
  - path: /etc/prometheus/prometheus.yml
    content: |
      {{ prometheus_config if cluster_security == 'tls' else prometheus_config | regex_replace('.* # TLS\n', '') }}
    validate: promtool check config --syntax-only %s
    notify: Reload Prometheus
  - path: /etc/prometheus/alertmanager.yml
    src: "{{ prometheus_alertmanager_config }}"
    group: prometheus
    mode: "0640"
    validate: amtool check-config %s
    notify: Reload Alertmanager
  - path: /etc/default/prometheus
    content: |
      # Written by ansible/deploy.yml.
      ARGS="--web.listen-address=:{{ prometheus_port }} --storage.tsdb.retention.time={{ prometheus_retention }}"
    notify: Restart Prometheus
  - path: /etc/default/prometheus-alertmanager
    content: |
      # Written by ansible/deploy.yml. One Alertmanager: no gossip.
      ARGS="--web.listen-address=:{{ prometheus_alertmanager_port }} --cluster.listen-address="
    notify: Restart Alertmanager
# It lets the targets follow the members, where paxosctl is installed.
prometheus_follower:
  path: /etc/systemd/system/paxos-targets.service
  content: "{{ lookup('ansible.builtin.template', 'paxos-targets.service.j2') }}"
  notify: Restart paxos-targets
