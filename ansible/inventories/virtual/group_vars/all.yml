---
# Settings of the virtual lab. Which ones there are: roles/*/meta/argument_specs.yml.
cluster_name: virtual
cluster_reads_take_slots: true
cluster_load: true
# Two labs on one machine are two clusters.
cluster_certs: "{{ playbook_dir }}/.secrets/virtual-{{ lab_network }}"

# Install Grafana if the monitor can download it. Otherwise, print a notice and continue without it.
grafana_install_method: auto

# How failover_test.yml cuts the power of a machine, and switches it on again.
crash_test_power_cut: "{{ lab_command + ['power-cut', '{}'] if lab_can_cut_power | bool else [] }}"
crash_test_power_on: "{{ lab_command + ['boot', '{}'] }}"
lab_ssh: "{{ playbook_dir }}/paxoslab{{ '' if lab_subnet == '10.77.0.0/24' else ' --subnet ' ~ lab_subnet }} ssh"
# Ansible tasks have no terminal, so sudo cannot prompt. Cached credentials are ignored because they could expire while
# a host is powered off. If sudo requires a password, the power-cut scenario is skipped.
lab_can_cut_power: >-
  {{ lookup('ansible.builtin.pipe', lab_command | map('quote') | join(' ') ~ ' --help >/dev/null 2>&1 && echo yes || echo no') }}
lab_command: >-
  {{ ([] if lookup('ansible.builtin.pipe', 'id -u') == '0' else ['sudo', '--non-interactive', '--reset-timestamp'])
     + [playbook_dir ~ '/paxoslab', '--subnet', lab_subnet] }}
