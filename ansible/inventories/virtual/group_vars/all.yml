---
# Settings of the virtual lab. Each role's README describes its variables.
cluster_name: virtual
cluster_base_port: standard
cluster_read_mode: log
cluster_test_load_enabled: true
# Each lab on this host has its own CA.
cluster_cert_dir: "{{ lab_ansible_dir }}/.secrets/virtual-{{ lab_network }}"

# Install Grafana if the monitor can download it. Otherwise, print a notice and continue without it.
grafana_install_method: auto

# Only this machine can reach the lab, so its monitoring needs neither a tunnel nor a login.
prometheus_listen_address: 0.0.0.0
grafana_anonymous: true

# Commands that failover_test.yml uses to power a host off and on.
crash_test_power_off_command: "{{ lab_command + ['power-cut', '{}'] if lab_can_cut_power | bool else [] }}"
crash_test_power_on_command: "{{ lab_command + ['boot', '{}'] }}"
lab_ansible_dir: "{{ 'collection' | paxos.twisted.project_path }}"
lab_ssh: "{{ lab_ansible_dir }}/paxoslab{{ '' if lab_subnet == '10.77.0.0/24' else ' --subnet ' ~ lab_subnet }} ssh"
# Ansible tasks have no terminal, so sudo cannot prompt. Cached credentials are ignored because they could expire while
# a host is powered off. If sudo requires a password, the power-loss scenario is skipped.
lab_can_cut_power: >-
  {{ lookup('ansible.builtin.pipe', lab_command | map('quote') | join(' ') ~ ' --help >/dev/null 2>&1 && echo yes || echo no') }}
lab_command: >-
  {{ ([] if lookup('ansible.builtin.pipe', 'id -u') == '0' else ['sudo', '--non-interactive', '--reset-timestamp'])
     + [lab_ansible_dir ~ '/paxoslab', '--subnet', lab_subnet] }}
