---
galaxy_info:
  role_name: grafana
  author: Paxos-Twisted
  description: Install Grafana and provision the cluster's data source and dashboards
  license: Apache-2.0
  min_ansible_version: "2.19"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
    - name: Ubuntu
      versions: [noble]
dependencies:
  - role: paxos.twisted.cluster
