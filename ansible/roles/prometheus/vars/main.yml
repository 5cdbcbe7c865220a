---
prometheus_is_managed: "{{ prometheus_install_method == 'package' }}"
prometheus_is_installed: "{{ prometheus_state.installed and prometheus_alertmanager_state.installed }}"
# On an existing server, a separate directory prevents collisions with the owner's rules, targets and certificates.
prometheus_directory: /etc/prometheus{{ '' if prometheus_is_managed else '/paxos' }}
prometheus_rule_files: "{{ query('ansible.builtin.fileglob', prometheus_source_dir ~ '/rules/*.yml') | map('basename') | sort }}"
# Each name has a template, targets-NAME.yml.j2.
prometheus_target_names: "{{ ['paxosnode', 'machine', 'bankclient'] + (['alertmanager'] if prometheus_is_managed else []) }}"
prometheus_config_text: >-
  {{ lookup('ansible.builtin.file', prometheus_source_dir ~ '/prometheus.yml')
     | regex_replace('(certs|rules|targets)/', prometheus_directory ~ '/\1/') }}
prometheus_config: >-
  {{ (prometheus_config_text if cluster_security == 'tls' else prometheus_config_text | regex_replace('.* # TLS\n', '')) | from_yaml }}
prometheus_state: "{{ prometheus_inspection.stdout | from_yaml }}"
prometheus_alertmanager_state: "{{ prometheus_alertmanager_inspection.stdout | from_yaml }}"
