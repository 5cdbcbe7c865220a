---
galaxy_info:
  role_name: backup
  author: Paxos-Twisted
  description: Schedule backups and test restores with systemd timers
  license: Apache-2.0
  min_ansible_version: "2.19"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
    - name: Ubuntu
      versions: [noble]
dependencies:
  - role: paxos.twisted.cluster
