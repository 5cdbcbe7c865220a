---
# One node at a time: a play with `serial: 1` includes this.

- name: Look at what runs
  paxos_facts:
    unit: "{{ cluster_unit }}"
  register: paxosnode_running
  when: not paxosnode_restart | default(false) | bool

- name: Leave alone a node that runs as it should
  ansible.builtin.meta: end_role
  when: >-
    not paxosnode_restart | default(false) | bool
    and (paxosnode_running.facts.unit.deployment == paxosnode_deployment or ansible_check_mode and not cluster_machine.facts.unit.exists)

- name: Wait until all others are ready
  ansible.builtin.uri:
    url: "http://{{ item.http }}/readyz"
    timeout: 3
  loop: "{{ cluster_nodes_known | rejectattr('host', 'equalto', inventory_hostname) }}"
  loop_control:
    label: node {{ item.id }} at {{ item.http }}
  register: paxosnode_others
  until: paxosnode_others is succeeded
  retries: "{{ paxosnode_ready_timeout }}"
  delay: 1

- name: Restart it
  ansible.builtin.systemd_service:
    name: "{{ cluster_unit }}"
    enabled: true
    state: restarted
    no_block: true

- name: Wait until it serves
  ansible.builtin.import_tasks: wait.yml
  when: not ansible_check_mode
