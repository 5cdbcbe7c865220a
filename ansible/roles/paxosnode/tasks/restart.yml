---
# Include this from a play with `serial: 1`, so that only one node is down at a time. After start.yml,
# paxosnode_is_outdated tells whether the node needs a restart.

- name: Wait until all other nodes are ready
  ansible.builtin.uri:
    url: "http://{{ item.http }}/readyz"
    use_proxy: false
    timeout: 3
  loop: "{{ cluster_inventory_nodes | rejectattr('host', 'equalto', inventory_hostname) }}"
  loop_control:
    label: node {{ item.id }} at {{ item.http }}
  register: paxosnode_others
  until: paxosnode_others is succeeded
  retries: "{{ paxosnode_ready_timeout }}"
  delay: 1

- name: Restart the paxosnode service
  paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ cluster_unit }}"
    enabled: true
    state: restarted

- name: Wait for the node to become ready
  ansible.builtin.import_tasks: wait.yml
  when: not ansible_check_mode
