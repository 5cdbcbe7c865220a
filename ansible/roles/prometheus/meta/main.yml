---
galaxy_info:
  role_name: prometheus
  author: Paxos-Twisted
  description: Install Prometheus and Alertmanager, or add rules and targets to an existing server
  license: Apache-2.0
  min_ansible_version: "2.19"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
    - name: Ubuntu
      versions: [noble]
dependencies:
  - role: paxos.twisted.cluster
