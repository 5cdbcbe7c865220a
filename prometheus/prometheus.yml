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

scrape_configs:
  - job_name: paxosnode
    # For a plaintext cluster, remove the marked lines.
    scheme: https # TLS
    tls_config: # TLS
      server_name: paxosnode # TLS
      ca_file: certs/ca.crt # TLS
      cert_file: certs/prometheus.crt # TLS
      key_file: certs/prometheus.key # TLS
    file_sd_configs:
      - files: [targets/paxosnode*.yml]
        refresh_interval: 10s
    metric_relabel_configs:
      # paxos_node_info has its own node label. Keep the target's label, which every series has.
      - {regex: exported_node, action: labeldrop}

  # Benchmarks that run with --metrics-port. These targets are down between runs, which triggers no alert.
  - job_name: bankclient
    file_sd_configs:
      - files: [targets/bankclient*.yml]
        refresh_interval: 10s

  # Node exporters, with the cluster and node labels of the node on the same host.
  - job_name: machine
    scrape_interval: 5s
    scrape_timeout: 4s
    file_sd_configs:
      - files: [targets/machine*.yml]
        refresh_interval: 10s
