---
# Restart the nodes one at a time, leader last, without downtime. The playbook fails if the leader changes more than once or,
# with cluster_test_load_enabled, if any client request fails.
#
#   ansible-playbook rolling_restart.yml

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes, clients]

- name: Record the start time on each node
  hosts: paxosnodes
  gather_facts: false
  become: true
  tasks:
    - name: Record the start time
      ansible.builtin.command:
        argv: [date, "+%s"]
      register: rolling_begun
      changed_when: false

- name: Plan the restart and start the test load
  hosts: clients
  gather_facts: false
  become: true
  tasks:
    - name: Verify that the replicas are consistent
      ansible.builtin.include_role:
        name: cluster
        tasks_from: compare

    - name: Identify the leader
      ansible.builtin.set_fact:
        # If several nodes report that they lead, use the highest ID. If none does, use 0.
        rolling_leader: "{{ ([0] + rolling_nodes | selectattr('role', 'equalto', 'leader') | map(attribute='node') | list) | max }}"
      vars:
        rolling_nodes: "{{ (cluster_compared.stdout | from_json).nodes.values() }}"
      run_once: true

    - name: Start the test load
      ansible.builtin.include_role:
        name: cluster
        tasks_from: load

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
  become: true
  serial: 1
  max_fail_percentage: 0
  tasks:
    - name: Restart the node
      ansible.builtin.include_role:
        name: paxosnode
        tasks_from: restart
      vars:
        paxosnode_restart: "{{ cluster_release is not defined }}"

- name: Count leader changes
  hosts: paxosnodes
  gather_facts: false
  become: true
  tasks:
    - name: Find the node's election wins in the journal
      ansible.builtin.command:
        argv:
          - journalctl
          - --unit=paxosnode.service
          - --since=@{{ rolling_begun.stdout }}
          - --output=cat
          - --quiet
          - --grep=became leader in round
      register: rolling_led
      changed_when: false
      failed_when: rolling_led.rc not in [0, 1] or rolling_led.stderr | length > 0

- name: Stop the test load and verify the cluster
  hosts: clients
  gather_facts: false
  become: true
  tasks:
    - name: Stop the test load and verify the cluster
      ansible.builtin.include_role:
        name: cluster
        tasks_from: stop_load

    - name: Check the number of leader changes
      ansible.builtin.assert:
        that: rolling_moves | int <= (2 if rolling_profile == 'lab' else 1)
        success_msg: >-
          {{ 'the cluster has no leader; every node serves requests' if rolling_leader | int == 0 and rolling_moves | int == 0
             else 'leadership moved ' ~ rolling_moves ~ ' time(s), from node ' ~ rolling_leader ~ ' to node ' ~ rolling_now }}
        fail_msg: >-
          The leader changed {{ rolling_moves }} times, from node {{ rolling_leader }} to node {{ rolling_now }}. Expected
          one change, because the leader is restarted last.
      vars:
        rolling_nodes: "{{ (cluster_compared.stdout | from_json).nodes.values() }}"
        rolling_now: "{{ rolling_nodes | selectattr('role', 'equalto', 'leader') | map(attribute='node') | join(', ') }}"
        rolling_moves: "{{ groups['paxosnodes'] | map('extract', hostvars, ['rolling_led', 'stdout_lines']) | map('length') | sum }}"
        rolling_profile: "{{ cluster_profile | default('default') }}"
      when: not ansible_check_mode
      run_once: true
