---
- name: Copy the operator's certificates and private key
  paxos.twisted.paxos_files:
    files: "{{ bankclient_certificate_files }}"
