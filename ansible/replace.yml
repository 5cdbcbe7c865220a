---
# Replace a node that lost its disk or host, without downtime. The node starts empty and copies the state from its peers. If
# it moves to another host, update the inventory first. Any old data directory is renamed, not deleted. With cluster_test_load_enabled,
# the playbook fails if any client request fails.
#
#   ansible-playbook paxos.twisted.replace -e replace_node=node2

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: ["{{ replace_node if replace_node | default('') in groups['paxosnodes'] else 'paxosnodes' }}"]

- name: Check the option
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  tasks:
    - name: Validate replace_node
      ansible.builtin.assert:
        that: replace_node | default('') in groups['paxosnodes']
        quiet: true
        fail_msg: "replace_node must name a host in paxosnodes, such as -e replace_node={{ groups['paxosnodes'] | first }}. No changes were made."
      run_once: true

- name: Run the preflight checks
  ansible.builtin.import_playbook: preflight.yml
  vars:
    prepare_monitoring: true
    preflight_checks_load: true

- name: Check the quorum
  hosts: paxosnodes
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tasks:
    - name: Load the cluster's variables
      ansible.builtin.import_role:
        name: paxos.twisted.cluster
        public: true

    - name: Query the node's readiness
      ansible.builtin.uri:
        url: http://{{ cluster_inventory_nodes | selectattr('host', 'equalto', inventory_hostname) | map(attribute='http') | first }}/readyz
        use_proxy: false
      register: replace_ready
      failed_when: false
      check_mode: false

    # After `paxosctl force-new-cluster`, the cluster has fewer members than the inventory lists.
    - name: Query the cluster membership
      ansible.builtin.command:
        argv: ["{{ cluster_bin }}/paxosctl", --config, "{{ cluster_node_config }}", --output, json, member, list]
      register: replace_members
      changed_when: false
      check_mode: false
      when: replace_ready.status == 200 and inventory_hostname != replace_node

    - name: Check that the remaining nodes form a quorum
      ansible.builtin.assert:
        that: replace_responses | length > replace_count | int // 2
        quiet: true
        fail_msg: >-
          Without {{ replace_node }}, only {{ replace_responses | length }} of {{ replace_count }} members are ready. Adding a
          node requires a quorum. No changes were made. Start the other nodes, or see
          `paxosctl guide operations recover-from-quorum-loss`.
      vars:
        replace_responses: >-
          {{ groups['paxosnodes'] | map('extract', hostvars, 'replace_members') | selectattr('stdout', 'defined')
             | map(attribute='stdout') | map('from_json') }}
        replace_count: "{{ (replace_responses[0].members if replace_responses | length > 0 else groups['paxosnodes']) | length }}"
      run_once: true

- name: Rename the old data directory
  hosts: "{{ replace_node | default([]) }}"
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Stop the node
      paxos.twisted.paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_layout.units.paxosnode }}"
        state: stopped
      when: cluster_machine.facts.unit.exists

    - name: Set the old data aside
      ansible.builtin.include_role:
        name: paxos.twisted.paxosnode
        tasks_from: set_aside
      when: cluster_machine.facts.data.entries | reject('in', ['lost+found', 'lock']) | length > 0

- name: Add the replacement node to the cluster
  ansible.builtin.import_playbook: scale.yml
