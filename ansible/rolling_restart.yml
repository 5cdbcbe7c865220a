---
# Restart the nodes one at a time, leader last, without downtime. The playbook fails if the leader changes more than once or,
# with cluster_test_load_enabled, if any client request fails.
#
#   ansible-playbook paxos.twisted.rolling_restart

- name: Check the inventory and the hosts
  ansible.builtin.import_playbook: check_hosts.yml
  vars:
    preflight_changed_hosts: paxosnodes:clients
    preflight_required_hosts: [paxosnodes, clients]

- name: Record the start time on each node
  hosts: paxosnodes
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Record the start time
      ansible.builtin.command:
        argv: [date, "+%s%N"]
      register: rolling_start_time
      changed_when: false

- name: Plan the restart and start the test load
  hosts: clients
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Verify that the replicas are consistent
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: verify

    - name: Identify the leader
      ansible.builtin.set_fact:
        # If several nodes report that they lead, use the highest ID. If none does, use 0.
        rolling_leader: "{{ ([0] + rolling_nodes | selectattr('role', 'equalto', 'leader') | map(attribute='node') | list) | max }}"
      vars:
        rolling_nodes: "{{ (cluster_compared.stdout | from_json).nodes.values() }}"
      run_once: true

    - name: Start the test load
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: start_load

    - name: Group the nodes so that the leader restarts last
      ansible.builtin.add_host:
        name: "{{ item }}"
        groups: "{{ 'rolling_leader' if hostvars[item].paxosnode_id | int == rolling_leader | int else 'rolling_followers' }}"
      loop: "{{ groups['paxosnodes'] }}"
      changed_when: false

- name: Restart one node at a time
  hosts: rolling_followers:rolling_leader
  order: inventory
  gather_facts: false
  strategy: linear
  become: true
  serial: 1
  max_fail_percentage: 0
  tasks:
    - name: Record the node's election wins
      ansible.builtin.include_role:
        name: paxos.twisted.paxosnode
        tasks_from: elections
      vars:
        paxosnode_elections_since_ns: "{{ rolling_start_time.stdout }}"
      when: not ansible_check_mode

    - name: Restart the node
      ansible.builtin.include_role:
        name: paxos.twisted.paxosnode
        tasks_from: restart
      when: paxosnode_is_outdated | default(true) # upgrade.yml sets it

- name: Count leader changes
  hosts: paxosnodes
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Record the node's election wins
      ansible.builtin.include_role:
        name: paxos.twisted.paxosnode
        tasks_from: elections
      vars:
        paxosnode_elections_since_ns: "{{ rolling_start_time.stdout }}"
      when: not ansible_check_mode

- name: Stop the test load and verify the cluster
  hosts: clients
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Stop the test load and verify the cluster
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: stop_load

    - name: Check the number of leader changes
      ansible.builtin.assert:
        that: rolling_changes | int <= (2 if rolling_profile == 'lab' else 1)
        success_msg: >-
          {{ 'the cluster has no leader; every node serves requests' if rolling_leader | int == 0 and rolling_changes | int == 0
             else 'leadership moved ' ~ rolling_changes ~ ' time(s), from node ' ~ rolling_leader ~ ' to node ' ~ rolling_new_leader }}
        fail_msg: >-
          The leader changed {{ rolling_changes }} times, from node {{ rolling_leader }} to node {{ rolling_new_leader }}. Expected
          one change, because the leader is restarted last.
      vars:
        rolling_nodes: "{{ (cluster_compared.stdout | from_json).nodes.values() }}"
        rolling_new_leader: "{{ rolling_nodes | selectattr('role', 'equalto', 'leader') | map(attribute='node') | join(', ') }}"
        rolling_changes: "{{ groups['paxosnodes'] | map('extract', hostvars) | map(attribute='paxosnode_rounds_won', default=[]) | map('length') | sum }}"
        rolling_profile: "{{ cluster_profile | default('default') }}"
      when: not ansible_check_mode
      run_once: true
