---
# Add the rounds that this node has won since paxosnode_elections_since_ns (Unix time) to paxosnode_rounds_won.
# The event log is kept in memory, so include this both before and after a restart.

- name: Query the node's event log
  ansible.builtin.uri:
    url: "{{ paxosnode_api_url }}/events"
    use_proxy: false
    client_cert: "{{ paxosnode_cert or omit }}"
    client_key: "{{ paxosnode_key or omit }}"
    validate_certs: false # the host connects to its own node
  register: paxosnode_events

- name: Record the rounds in which the node became leader
  ansible.builtin.set_fact:
    paxosnode_rounds_won: >-
      {{ paxosnode_events.json.events | selectattr('event', 'equalto', 'leader') | selectattr('peer', 'equalto', paxosnode_id | int)
         | selectattr('time_ns', 'ge', paxosnode_elections_since_ns | int) | map(attribute='rnd') | union(paxosnode_rounds_won | default([])) }}
