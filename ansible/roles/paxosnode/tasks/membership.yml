---
- name: Wait for the node's HTTP endpoint
  ansible.builtin.uri:
    url: "{{ paxosnode_api_url }}/status"
    use_proxy: false
    client_cert: "{{ paxosnode_cert or omit }}"
    client_key: "{{ paxosnode_key or omit }}"
    validate_certs: false # the host connects to its own node
    timeout: 3
  register: paxosnode_responses
  until: paxosnode_responses is succeeded
  retries: "{{ paxosnode_ready_timeout }}"
  delay: 1

- name: Apply the membership change
  ansible.builtin.command:
    argv: ["{{ cluster_home }}/bin/paxosctl", -c, "{{ cluster_node_config }}", --output=json, member, apply, --wait, "{{ paxosnode_ready_timeout }}s"]
  register: paxosnode_members
  changed_when: paxosnode_members.rc != 0 or (paxosnode_members.stdout | from_json).changed
  run_once: true
