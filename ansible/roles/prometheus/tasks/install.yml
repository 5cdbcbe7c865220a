---
# The flags are written first because the packages start their services, by default on every interface.
- name: Write Prometheus's command-line flags
  ansible.builtin.copy:
    dest: /etc/default/prometheus
    content: |
      # Written by ansible/deploy.yml.
      ARGS="{{ prometheus_flags | join(' ') }}"
    owner: root
    group: root
    mode: "0644"
  vars:
    prometheus_flags:
      - --web.listen-address={{ prometheus_listen_address }}:{{ prometheus_port }}
      - --web.cors.origin=none # Matches no origin. By default, any website can query the API through a visitor's browser.
      - --storage.tsdb.retention.time={{ prometheus_retention }}
  notify: Restart Prometheus

- name: Write Alertmanager's command-line flags
  ansible.builtin.copy:
    dest: /etc/default/prometheus-alertmanager
    content: |
      # Written by ansible/deploy.yml. The empty cluster address closes the gossip port.
      ARGS="--web.listen-address={{ prometheus_alertmanager_listen_address }}:{{ prometheus_alertmanager_port }} --cluster.listen-address="
    owner: root
    group: root
    mode: "0644"
  notify: Restart Alertmanager

- name: Install the Prometheus and Alertmanager packages
  ansible.builtin.apt:
    name: [prometheus, prometheus-alertmanager]
    install_recommends: false
    update_cache: true
  when: not prometheus_is_installed and not ansible_check_mode
