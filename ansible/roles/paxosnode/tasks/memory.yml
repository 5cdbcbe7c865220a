---
# The node does the comparison, because it knows the replicated quota, and its cgroup includes the unit's MemoryMax.
- name: Ask the node whether its memory suffices for the state quota
  ansible.builtin.uri:
    url: "{{ paxosnode_api_url }}/status"
    use_proxy: false
    client_cert: "{{ paxosnode_cert or omit }}"
    client_key: "{{ paxosnode_key or omit }}"
    validate_certs: false # the host connects to its own node
    return_content: true
    timeout: 10
  register: paxosnode_memory
  failed_when: false # a missing warning must not fail a deployment
  check_mode: false

- name: Warn that the node has too little memory
  ansible.builtin.debug:
    msg: "WARNING: {{ inventory_hostname }}: {{ paxosnode_memory.json.memory_warning }}"
  when: paxosnode_memory.json.memory_warning | default('') | length > 0
