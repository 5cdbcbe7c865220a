---
galaxy_info:
  role_name: cluster
  author: Paxos-Twisted
  description: Shared cluster settings, preflight checks and software installation
  license: Apache-2.0
  min_ansible_version: "2.19"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
    - name: Ubuntu
      versions: [noble]
dependencies: []
