---
- name: Ask when its certificate ends
  ansible.builtin.uri:
    url: "{{ paxosnode_http }}/metrics"
    return_content: true
  register: paxosnode_before

- name: Write the new one
  ansible.builtin.import_tasks: certificate.yml

- name: Wait until the node uses it
  ansible.builtin.uri:
    url: "{{ paxosnode_http }}/metrics"
    return_content: true
  register: paxosnode_after
  until: paxosnode_after.content | regex_search(paxosnode_end) != paxosnode_before.content | regex_search(paxosnode_end)
  retries: "{{ paxosnode_ready_timeout }}"
  delay: 1
  vars:
    paxosnode_end: "(?m)^paxos_certificate_end_timestamp_seconds.*"
  when: cluster_security == 'tls' and not ansible_check_mode
