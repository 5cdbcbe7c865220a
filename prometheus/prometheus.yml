# Prometheus for Paxos-Twisted. The same file everywhere: which nodes there are stands in targets/, see README.md.
# Works from Prometheus 2.42 (Debian 12) on.

global:
  scrape_interval: 1s # a failover takes less than a second
  scrape_timeout: 900ms
  evaluation_interval: 1s # what rules/paxos-recording.yml relies on

rule_files:
  - rules/*.yml

alerting:
  alertmanagers:
    - file_sd_configs:
        - files: [targets/alertmanager*.yml]
          refresh_interval: 10s

scrape_configs:
  - job_name: paxosnode
    # For a cluster in clear text, leave out the lines that are marked.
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
      # paxos_node_info says its node's id too; the target's label is the one that all series have.
      - {regex: exported_node, action: labeldrop}

  # Benches that run with --metrics-port. A target is down while no bench runs there, which no alert minds.
  - job_name: bankclient
    file_sd_configs:
      - files: [targets/bankclient*.yml]
        refresh_interval: 10s

  # node-exporter, where there is one; with the labels cluster and node of the machine's node.
  - job_name: machine
    scrape_interval: 5s
    scrape_timeout: 4s
    file_sd_configs:
      - files: [targets/machine*.yml]
        refresh_interval: 10s
