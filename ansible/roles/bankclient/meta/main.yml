---
galaxy_info:
  role_name: bankclient
  author: Paxos-Twisted
  description: Configure the client programs and paxosctl
  license: Apache-2.0
  min_ansible_version: "2.19"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
    - name: Ubuntu
      versions: [noble]
dependencies:
  - role: paxos.twisted.cluster
