---
prometheus_is_managed: "{{ prometheus_install_method == 'package' }}"
prometheus_is_installed: >-
  {{ prometheus_alertmanager_state.installed and cluster_machine.facts.packages.prometheus.state | default('installed') == 'installed'
     and prometheus_state.installed }}
# On an existing server, a separate directory prevents collisions with the owner's rules, targets and certificates.
prometheus_directory: >-
  {{ '/etc/prometheus' if prometheus_is_managed
     else prometheus_existing_directory if prometheus_install_method == 'existing' and cluster_machine.facts.is_root
     else cluster_layout.monitoring_dir ~ '/prometheus' }}
prometheus_existing_directory: /etc/prometheus/paxos{{ cluster_layout.suffix }}
# What the role writes into prometheus_directory, apart from the configuration and the rules that find_rules.yml finds.
# The installed copies of the two standard rule files may lack the marker that find_rules.yml looks for, so they are listed.
prometheus_own_files:
  - rules/paxos-alerts.yml
  - rules/paxos-recording.yml
  - runbooks.d/runbooks.html
  - certs/ca.crt
  - certs/prometheus.crt
  - certs/prometheus.key
  - targets/paxosnode.yml
  - targets/bankclient.yml
  - targets/alertmanager.yml
  - targets/machine.yml
  - deployment.json
prometheus_flags:
  - --web.listen-address={{ prometheus_listen_address }}:{{ prometheus_port }}
  - --web.cors.origin=none # Matches no origin. By default, any website can query the API through a visitor's browser.
  - --web.external-url={{ prometheus_link }}
  - --web.user-assets={{ prometheus_directory }}/runbooks.d
  - --storage.tsdb.retention.time={{ prometheus_retention }}
  - --storage.tsdb.retention.size={{ prometheus_retention_size }}
prometheus_url: http://{{ (cluster_host.address if prometheus_listen_address == '0.0.0.0' else '127.0.0.1') | paxos.twisted.host_port(prometheus_port) }}
# The URL in notifications. An operator reaches a private server through the tunnel that plugins/filter/tunnel.py plans.
prometheus_link: >-
  {{ 'http://127.0.0.1:%d' | format(cluster_tunnel_port | int + 1)
     if prometheus_listen_address == '127.0.0.1' and prometheus_is_remote else prometheus_url }}
prometheus_is_remote: "{{ prometheus_login.command | default([]) | length > 0 }}"
prometheus_runbook_path: /user/runbooks.html
prometheus_source_path: "{{ [cluster_base_dir, prometheus_source_dir | expanduser] | path_join }}"
prometheus_docs_dir: >-
  {{ prometheus_source_path ~ '/../docs' if (prometheus_source_path ~ '/../docs/runbooks.md') is file else 'guides' | paxos.twisted.project_path }}
prometheus_unit: "{{ 'prometheus.service' if prometheus_is_managed else cluster_layout.units['paxos-prometheus'] }}"
prometheus_is_standalone: "{{ prometheus_install_method == 'standalone' }}"
prometheus_program:
  name: prometheus
  source: "{{ prometheus_archive }}"
  checksum: "{{ prometheus_checksum }}"
  binary: "{{ prometheus_binary }}"
  port: "{{ prometheus_port }}"
prometheus_executable: "{{ prometheus_binary or prometheus_program | paxos.twisted.archive_dir(cluster_layout) ~ '/prometheus' }}"
# A release archive has its checking tool next to the server. If it is missing there, this command accepts every file.
prometheus_optional_tool: sh -c 'test ! -x "$0" || exec "$0" "$@"'
prometheus_promtool: >-
  {{ 'promtool' if prometheus_is_managed else prometheus_optional_tool ~ ' ' ~ (prometheus_executable | dirname ~ '/promtool') | quote }}
prometheus_amtool: >-
  {{ 'amtool' if prometheus_is_managed else prometheus_optional_tool ~ ' ' ~ (prometheus_alertmanager_executable | dirname ~ '/amtool') | quote }}
# A secret that comes from a file ends with a newline.
prometheus_webhook: "{{ prometheus_alert_webhook | default('', true) | string | trim }}"
prometheus_has_alertmanager: >-
  {{ prometheus_is_managed or (prometheus_is_standalone and (prometheus_webhook | length > 0 or prometheus_alertmanager_enabled | bool)) }}
prometheus_alertmanager_directory: "{{ '/etc/prometheus' if prometheus_is_managed else cluster_layout.monitoring_dir ~ '/alertmanager' }}"
prometheus_alertmanager_unit: "{{ 'prometheus-alertmanager.service' if prometheus_is_managed else cluster_layout.units['paxos-alertmanager'] }}"
prometheus_alertmanager_override: /etc/systemd/system/prometheus-alertmanager.service.d/paxos.conf
prometheus_alertmanager_wrapper:
  path: "{{ prometheus_alertmanager_directory }}/redact-urls.sh"
  content: "{{ lookup('ansible.builtin.file', 'redact-urls.sh', rstrip=false) }}"
prometheus_alertmanager_url: >-
  http://{{ (cluster_host.address if prometheus_alertmanager_listen_address == '0.0.0.0' else '127.0.0.1')
     | paxos.twisted.host_port(prometheus_alertmanager_port) }}
prometheus_alertmanager_link: >-
  {{ 'http://127.0.0.1:%d' | format(cluster_tunnel_port | int + 2)
     if prometheus_alertmanager_listen_address == '127.0.0.1' and prometheus_is_remote else prometheus_alertmanager_url }}
prometheus_alertmanager_flags:
  - --web.listen-address={{ prometheus_alertmanager_listen_address }}:{{ prometheus_alertmanager_port }}
  - --web.external-url={{ prometheus_alertmanager_link }}
  - --cluster.listen-address= # Closes the gossip port.
prometheus_alertmanager_program:
  name: prometheus_alertmanager
  source: "{{ prometheus_alertmanager_archive }}"
  checksum: "{{ prometheus_alertmanager_checksum }}"
  binary: "{{ prometheus_alertmanager_binary }}"
  port: "{{ prometheus_alertmanager_port }}"
prometheus_alertmanager_executable: >-
  {{ prometheus_alertmanager_binary or prometheus_alertmanager_program | paxos.twisted.archive_dir(cluster_layout) ~ '/alertmanager' }}
prometheus_alertmanager_service:
  name: paxos-alertmanager
  description: Alertmanager for Paxos-Twisted cluster {{ cluster_name }}
  argv: >-
    {{ ['/bin/bash', prometheus_alertmanager_wrapper.path,
        prometheus_alertmanager_executable, '--config.file=' ~ prometheus_alertmanager_directory ~ '/alertmanager.yml',
        '--storage.path=' ~ prometheus_alertmanager_directory ~ '/data', '--log.level=warn'] + prometheus_alertmanager_flags }}
  trusted_accounts: ["{{ prometheus_user }}"]
  system_settings: {User: "{{ prometheus_user }}"}
  is_permanent: true
prometheus_standalone_programs: >-
  {{ [prometheus_program] + ([prometheus_alertmanager_program] if prometheus_has_alertmanager else []) if prometheus_is_standalone else [] }}
# In the collection prometheus.prometheus, the same variable is a list.
prometheus_alertmanager_file: >-
  {{ [cluster_base_dir, prometheus_alertmanager_config | expanduser] | path_join if prometheus_alertmanager_config is string
     else prometheus_source_path ~ '/alertmanager.yml' }}
prometheus_alertmanager_text: "{{ lookup('ansible.builtin.file', prometheus_alertmanager_file) | regex_replace('^\uFEFF', '') }}"
prometheus_rule_files: "{{ (prometheus_source_path ~ '/rules') | paxos.twisted.list_files('*.yml') }}"
prometheus_config: >-
  {{ lookup('ansible.builtin.file', prometheus_source_path ~ '/prometheus.yml')
     | paxos.twisted.adapt_prometheus_config(prometheus_directory, use_tls=cluster_security == 'tls') }}
prometheus_state: "{{ prometheus_inspection.stdout | from_yaml }}"
prometheus_alertmanager_state: "{{ prometheus_alertmanager_inspection.stdout | from_yaml }}"
prometheus_service:
  name: paxos-prometheus
  description: Prometheus for Paxos-Twisted cluster {{ cluster_name }}
  # The size limit can delete only finished blocks, which by default leaves three hours unlimited. In that time, forged
  # benchmark metrics could fill a student's disk quota, which the node's log shares. Prometheus has no limit on new
  # series, and a list of permitted labels cannot cover the names of runs and applications. This server therefore writes
  # a block every five minutes. Short blocks cost more compaction, and the maintainers of Prometheus do not support
  # them, so packaged servers keep the default.
  argv: >-
    {{ [prometheus_executable, '--config.file=' ~ prometheus_directory ~ '/prometheus.yml', '--storage.tsdb.path=' ~ prometheus_directory ~ '/data',
        '--log.level=warn', '--storage.tsdb.min-block-duration=5m'] + prometheus_flags }}
  settings: {ExecReload: /bin/sh -c "kill -HUP $$MAINPID"}
  trusted_accounts: ["{{ prometheus_user }}"]
  system_settings: {User: "{{ prometheus_user }}"}
  is_permanent: true
# The service follows membership changes. It needs paxosctl, which client hosts have.
prometheus_targets_service:
  name: paxos-targets
  description: Prometheus target discovery for Paxos-Twisted cluster {{ cluster_name }}
  argv: ["{{ cluster_bin }}/paxosctl", --config, "{{ cluster_client_config }}", prometheus-sd, "{{ prometheus_directory }}/targets/paxosnode.yml"]
  environment: {PAXOS_IDENTITY: "{{ prometheus_directory }}/certs/prometheus.crt"}
  trusted_accounts: ["{{ prometheus_user }}"]
  system_settings: {User: "{{ prometheus_user }}", ProtectSystem: strict, ProtectHome: "yes", ReadWritePaths: "{{ prometheus_directory }}/targets"}
  is_permanent: true
# The other cluster that the packaged service serves, or "".
prometheus_owner: "{{ [cluster_machine.facts.package_owners.prometheus] | reject('equalto', cluster_name | string) | join }}"
# verify.yml reads these from the response of the targets API.
prometheus_targets: "{{ cluster_response.json.data.activeTargets }}"
# Benchmarks, extra jobs and the hosts that are left out may be down without failing the deployment.
prometheus_failing_targets: >-
  {{ prometheus_targets | selectattr('labels.job', 'in', ['paxosnode', 'machine']) | rejectattr('health', 'equalto', 'up')
     | rejectattr('labels.node', 'in', prometheus_skipped_labels) }}
prometheus_skipped_labels: >-
  {{ cluster_plan.skipped | list + cluster_plan.skipped | map('extract', cluster_inventory_hosts, 'id') | map('string') }}
