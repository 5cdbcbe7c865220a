---
galaxy_info:
  role_name: node_exporter
  author: Paxos-Twisted
  description: Install the Prometheus node exporter
  license: Apache-2.0
  min_ansible_version: "2.19"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
    - name: Ubuntu
      versions: [noble]
dependencies:
  - role: paxos.twisted.cluster
