# Prometheus configuration for every Paxos-Twisted cluster. Addresses are listed in targets/; see README.md.
# Requires Prometheus 2.42 (Debian 12) or later.

global:
  scrape_interval: 1s # a failover takes less than a second
  scrape_timeout: 900ms
  evaluation_interval: 1s # required by rules/paxos-recording.yml

rule_files:
  - rules/*.yml

alerting:
  alertmanagers:
    - file_sd_configs:
        - files: [targets/alertmanager*.yml]
          refresh_interval: 10s

# Any local user can listen on a target's port while it is free, so every job has limits. A scrape that exceeds one fails.
scrape_configs:
  - job_name: paxosnode
    # For a plaintext cluster, remove scheme and tls_config.
    scheme: https
    tls_config:
      server_name: paxosnode
      ca_file: certs/ca.crt
      cert_file: certs/prometheus.crt
      key_file: certs/prometheus.key
    follow_redirects: false
    honor_timestamps: false
    sample_limit: 20000
    body_size_limit: 4MB
    label_limit: 64
    file_sd_configs:
      - files: [targets/paxosnode*.yml]
        refresh_interval: 10s
    metric_relabel_configs:
      # paxos_node_info has its own node label. Keep the target's label, which every series has.
      - {regex: exported_node, action: labeldrop}

  # Benchmarks that run with --metrics-port. These targets are down between runs, which triggers no alert.
  # A benchmark serves only Prometheus. It has only a user's credentials, which do not identify a server, so its own
  # certificate is self-signed. The job therefore keeps only the names that benchmarks export, and no alert uses them.
  - job_name: bankclient
    # For a plaintext cluster, remove scheme and tls_config.
    scheme: https
    tls_config:
      insecure_skip_verify: true
      cert_file: certs/prometheus.crt
      key_file: certs/prometheus.key
    follow_redirects: false
    honor_timestamps: false
    sample_limit: 500 # a failover test with every scenario has about 350
    body_size_limit: 128KB
    label_limit: 16
    file_sd_configs:
      - files: [targets/bankclient*.yml]
        refresh_interval: 10s
    metric_relabel_configs:
      - {source_labels: [__name__], regex: '(bankclient|paxos_scenario)_\w+', action: keep}
      # These targets have no node label that would override a forged one.
      - {regex: node, action: labeldrop}

  # Node exporters, with the cluster and node labels of the node on the same host.
  # The playbooks give their exporters the label __scheme__: https. These too have self-signed certificates.
  - job_name: machine
    # For a plaintext cluster, remove tls_config.
    tls_config:
      insecure_skip_verify: true
      cert_file: certs/prometheus.crt
      key_file: certs/prometheus.key
    scrape_interval: 5s
    scrape_timeout: 4s
    follow_redirects: false
    honor_timestamps: false
    sample_limit: 20000 # allows for hundreds of CPUs
    body_size_limit: 4MB
    label_limit: 64
    file_sd_configs:
      - files: [targets/machine*.yml]
        refresh_interval: 10s
    metric_relabel_configs:
      # Benchmarks and backups report through the textfile collector.
      - {source_labels: [__name__], regex: '(node|bankclient)_\w+|paxos_backup_(timestamp|verified_timestamp|due_timestamp|interval)_seconds', action: keep}
