---
prometheus_is_managed: "{{ prometheus_install_method == 'package' }}"
prometheus_is_installed: "{{ prometheus_state.installed and prometheus_alertmanager_state.installed }}"
# On an existing server, a separate directory prevents collisions with the owner's rules, targets and certificates.
prometheus_directory: >-
  {{ '/etc/prometheus' if prometheus_is_managed
     else '/etc/prometheus/paxos' ~ cluster_layout.suffix if prometheus_install_method == 'existing' and cluster_machine.facts.is_root
     else cluster_layout.monitoring_dir ~ '/prometheus' }}
prometheus_flags:
  - --web.listen-address={{ prometheus_listen_address }}:{{ prometheus_port }}
  - --web.cors.origin=none # Matches no origin. By default, any website can query the API through a visitor's browser.
  - --storage.tsdb.retention.time={{ prometheus_retention }}
  - --storage.tsdb.retention.size={{ prometheus_retention_size }}
prometheus_unit: "{{ 'prometheus.service' if prometheus_is_managed else cluster_layout.units['paxos-prometheus'] }}"
prometheus_is_standalone: "{{ prometheus_install_method == 'standalone' }}"
prometheus_program:
  name: prometheus
  source: "{{ prometheus_archive }}"
  checksum: "{{ prometheus_checksum }}"
  binary: "{{ prometheus_binary }}"
  port: "{{ prometheus_port }}"
prometheus_executable: "{{ prometheus_binary or prometheus_program | archive_dir(cluster_layout) ~ '/prometheus' }}"
# A release archive has promtool next to the server. If it is missing there, this command accepts every file.
prometheus_promtool: >-
  {{ 'promtool' if prometheus_is_managed
     else ['sh', '-c', 'test ! -x "$0" || exec "$0" "$@"', prometheus_executable | dirname ~ '/promtool'] | map('quote') | join(' ') }}
# In the collection prometheus.prometheus, the same variable is a list.
prometheus_alertmanager_file: >-
  {{ prometheus_alertmanager_config if prometheus_alertmanager_config is string else prometheus_source_dir ~ '/alertmanager.yml' }}
prometheus_rule_files: "{{ (prometheus_source_dir ~ '/rules') | list_files('*.yml') }}"
prometheus_config: >-
  {{ lookup('ansible.builtin.file', prometheus_source_dir ~ '/prometheus.yml')
     | adapt_prometheus_config(prometheus_directory, use_tls=cluster_security == 'tls') }}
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
