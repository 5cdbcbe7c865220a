---
# What the roles and the services create on a host, as patterns for the paxos_remove module. destroy.yml removes exactly these
# files, so a role that installs another one must add it here, and the names of earlier releases must stay.

destroy_data_files:
  - node.db
  - node.db-wal
  - node.db-shm
  - node.db-journal
  - node.db.new
  - node.db.new-*
  - before-recovery-????????-??????.db
  - last_commit
  - lock
  - ballast
  - audit.json
  - audit.new
  - initial_members.json
  - initial_members.new
  - last_known_members.json
  - last_known_members.new
  - member_join_times.json
  - member_join_times.new
destroy_data_directories: [data-until-*, .restore-trial] # besides data

destroy_release_files: [bin/**, lib/**, lib64, include/**, share/**, wheelhouse/**, pip.whl, pyvenv.cfg, .gitignore, .complete, source.json]
destroy_trust_files: [certs/ca.crt, certs/ca.revoked, certs/ca.cutoffs]
destroy_client_files:
  - certs/operator.crt
  - certs/operator.key
  - activate
  - backup_job/*.py
  - backup_job/__pycache__/*.pyc
  - paxos-backup
  - paxos-backup-verify
  - cluster.yml
  - deployment.json
destroy_run_files: [agent.json, collect.tar.gz, load.json, load-*.prom, daemonctl.lock, lib/**, supervisord.conf, supervisord.pid, supervisord.sock]

destroy_node_exporter_files: [paxos_backup.prom, paxos_backup.new, paxos_backup_verify.prom, paxos_backup_verify.new]
destroy_alertmanager_files: [alertmanager.yml, alertmanager.yml~, redact-urls.sh, data/nflog, data/silences]
destroy_prometheus_files:
  - prometheus.yml
  - prometheus.yml~
  - snippet.yml
  - deployment.json
  - certs/ca.crt
  - certs/prometheus.crt
  - certs/prometheus.key
  - rules/paxos-alerts.yml
  - rules/paxos-recording.yml
  - runbooks.d/runbooks.html
  - targets/alertmanager.yml
  - targets/bankclient.yml
  - targets/machine.yml
  - targets/paxosnode.yml
  - data/0?????????????????????????/** # a block
  - data/0?????????????????????????.tmp-for-*/**
  - data/chunks_head/**
  - data/wal/**
  - data/wbl/**
  - data/lock
  - data/queries.active
destroy_grafana_files:
  - paxos/**/*.json
  - provisioning/dashboards/paxos.yml
  - provisioning/datasources/paxos.yml
  - data/grafana.db
  - data/grafana.db-*
  - data/alerting/**
  - data/csv/**
  - data/grafana-apiserver/**
  - data/log/**
  - data/pdf/**
  - data/plugins/**
  - data/png/**
  - data/unified-search/**

# The data comes first and the configuration last, because data without its configuration could not be identified.
destroy_directories:
  - path: "{{ cluster_layout.state_dir }}/data"
    files: "{{ destroy_data_files }}"
  - path: "{{ cluster_layout.state_dir }}"
    files: "{{ destroy_data_directories | product(destroy_data_files) | map('path_join') + ['restoring', 'restoring.copy'] }}"
  - path: "{{ cluster_layout.monitoring_dir }}/node-exporter"
    files: "{{ destroy_node_exporter_files }}"
  - path: "{{ cluster_layout.monitoring_dir }}/node-exporter-tls"
    files: [ca.crt, server.pem, web.yml]
  - path: "{{ cluster_layout.monitoring_dir }}/alertmanager"
    files: "{{ destroy_alertmanager_files }}"
  - path: "{{ cluster_layout.monitoring_dir }}/prometheus"
    files: "{{ destroy_prometheus_files }}"
  - path: "{{ cluster_layout.monitoring_dir }}/grafana"
    files: "{{ destroy_grafana_files }}"
  - path: "{{ cluster_layout.monitoring_dir }}"
  - path: "{{ cluster_layout.install_dir }}"
    files: "{{ cluster_machine.facts.programs.releases | product(destroy_release_files) | map('path_join') + ['current', 'paxos-programs/*-????????????/**'] }}"
  - path: "{{ cluster_layout.runtime_unit_dir and cluster_layout.runtime_unit_dir ~ '/' ~ cluster_layout.units.paxosnode ~ '.d' }}"
    files: [crash-test.conf]
  - path: "{{ cluster_layout.unit_dir if cluster_layout.manager == 'daemon' else '' }}"
    files: [paxos*.service, paxos*.timer, paxos*.enabled]
  - path: "{{ cluster_layout.run_dir }}"
    files: "{{ destroy_run_files + (cluster_layout.units | list + ['supervisord']) | product(['.log', '.log.1']) | map('join') }}"
  - path: "{{ cluster_layout.startup_dir }}"
    files: [ownership.py, grafana.env]
  - path: "{{ cluster_layout.node_dir }}"
    files: "{{ destroy_trust_files + ['certs/node-*.crt', 'certs/node-*.key', 'cluster.yml', '.restore-trial.yml', 'deployment.json'] }}"
  - path: "{{ cluster_layout.client_dir }}"
    files: "{{ destroy_trust_files + destroy_client_files }}"
  - path: "{{ cluster_layout.base_dir }}"
    files: [address, daemonctl, supervisor.whl]
