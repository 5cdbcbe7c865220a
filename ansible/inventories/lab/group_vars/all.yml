---
# Settings of your cluster. These are the ones that people change; all others: roles/*/meta/argument_specs.yml.
cluster_name: lab

# default: fast, a working leader stays. lab: the rules of the university lab (one slot at a time, highest id leads).
cluster_profile: default

# Every request takes a slot, as the university lab counts them. false: reads take none, which is faster.
cluster_reads_take_slots: true

# How Grafana gets onto the monitor. repo: from the vendor's package repository. file: from a package that you have
# downloaded (grafana_package_file). existing: it is there already. none: only put the provisioning files in place.
grafana_install_method: repo

# If the hosts already run these services, add the cluster to them instead. See the README of each role.
# prometheus_install_method: existing
# node_exporter_install_method: existing
