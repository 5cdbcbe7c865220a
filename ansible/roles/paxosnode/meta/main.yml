---
galaxy_info:
  role_name: paxosnode
  author: Paxos-Twisted
  description: Run a cluster node as a hardened systemd service
  license: Apache-2.0
  min_ansible_version: "2.19"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
    - name: Ubuntu
      versions: [noble]
dependencies:
  - role: paxos.twisted.cluster
