---
- name: Read the current certificate's expiry time
  ansible.builtin.uri:
    url: "{{ paxosnode_api_url }}/metrics"
    use_proxy: false
    client_cert: "{{ paxosnode_cert or omit }}"
    client_key: "{{ paxosnode_key or omit }}"
    validate_certs: false # the host connects to its own node
    return_content: true
  register: paxosnode_before
  failed_when: false # the old certificate may have expired or been revoked

- name: Install the new certificate
  paxos.twisted.paxos_files:
    files: "{{ paxosnode_certificate_files }}"

- name: Wait until the node loads the new certificate
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: poll
  vars:
    cluster_poll:
      goal: the node loads the new certificate
      url: "{{ paxosnode_api_url }}/metrics"
      cert: "{{ paxosnode_cert }}"
      key: "{{ paxosnode_key }}"
      timeout: "{{ paxosnode_ready_timeout }}"
    cluster_poll_problem: >-
      {{ cluster_response.msg if cluster_response.status | default(0) != 200
         else '' if cluster_response.content | regex_search(cluster_poll_pattern) != paxosnode_before.content | default('') | regex_search(cluster_poll_pattern)
         else 'the node still uses its old certificate' }}
    cluster_poll_pattern: "(?m)^paxos_certificate_expiry_timestamp_seconds.*"
  when: cluster_security == 'tls' and not ansible_check_mode
