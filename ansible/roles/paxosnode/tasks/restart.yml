---
# Include this from a play with `serial: 1`, so that only one node is down at a time.

- name: Compare the running node's deployment hash
  ansible.builtin.shell: >-
    grep -qzx PAXOS_DEPLOYMENT={{ paxosnode_deployment }} "/proc/$(systemctl show --property=MainPID --value {{ cluster_unit }})/environ"
  register: paxosnode_running
  check_mode: false
  changed_when: false
  failed_when: false
  when: not paxosnode_restart | default(false) | bool

- name: Skip the restart if the node is up to date
  ansible.builtin.meta: end_role
  when: >-
    not paxosnode_restart | default(false) | bool
    and (paxosnode_running.rc == 0 or ansible_check_mode and not cluster_machine.facts.unit.exists)

- name: Wait until all other nodes are ready
  ansible.builtin.uri:
    url: "http://{{ item.http }}/readyz"
    timeout: 3
  loop: "{{ cluster_inventory_nodes | rejectattr('host', 'equalto', inventory_hostname) }}"
  loop_control:
    label: node {{ item.id }} at {{ item.http }}
  register: paxosnode_others
  until: paxosnode_others is succeeded
  retries: "{{ paxosnode_ready_timeout }}"
  delay: 1

- name: Restart the paxosnode service
  ansible.builtin.systemd_service:
    name: "{{ cluster_unit }}"
    enabled: true
    state: restarted
    no_block: true

- name: Wait for the node to become ready
  ansible.builtin.import_tasks: wait.yml
  when: not ansible_check_mode
