---
galaxy_info:
  role_name: crash_test
  author: Paxos-Twisted
  description: Inject faults into a deployed cluster and check its guarantees
  license: Apache-2.0
  min_ansible_version: "2.19"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
    - name: Ubuntu
      versions: [noble]
dependencies:
  - role: paxos.twisted.cluster
    when: false # This role gathers the facts itself, after it has validated its options.
