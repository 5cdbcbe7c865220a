---
# Common cluster settings. Each role's README describes the rest.
cluster_name: lab

# default: pipelined proposals and a stable leader. lab: the course's rules (one slot at a time; the highest ID leads).
cluster_profile: default

# log: every read occupies a slot, as the course requires. read-index: reads bypass the log, which is faster.
cluster_read_mode: log

# On hosts whose home directories are on NFS, keep the data on a local disk. Ask the administrator for a directory that the
# host never cleans.
# cluster_data_root: /srv/paxos

# The default is repo (Grafana's package repository) with root and apt, and standalone (a release archive) otherwise.
# file: install grafana_package_file. existing: add the dashboards to your own Grafana. none: only write the provisioning files.
# grafana_install_method: none

# Send warnings and critical alerts to this URL. If it holds a secret, encrypt it with ansible-vault encrypt_string.
# prometheus_alert_webhook: https://alerts.example.org/hook

# If the hosts already run these services, add the cluster to them instead. See the README of each role.
# prometheus_install_method: existing
# node_exporter_install_method: existing
