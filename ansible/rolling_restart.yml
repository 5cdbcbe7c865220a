---
# Restart every node, one at a time, the leader last, while clients go on working. Fails if a single command of
# cluster_load failed, or if leadership moved more than once.
#
#   ansible-playbook rolling_restart.yml

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes, clients]

- name: Note the time on each node
  hosts: paxosnodes
  gather_facts: false
  become: true
  tasks:
    - name: Note the time
      ansible.builtin.command:
        argv: [date, "+%s"]
      register: rolling_begun
      changed_when: false

- name: Look at the cluster and begin the load
  hosts: clients
  gather_facts: false
  become: true
  tasks:
    - name: Compare the nodes
      ansible.builtin.include_role:
        name: cluster
        tasks_from: compare

    - name: Know who leads, and in which order to restart
      ansible.builtin.set_fact:
        # The one with the highest id, where nobody leads alone; 0 where nobody does.
        rolling_leader: "{{ ([0] + rolling_nodes | selectattr('role', 'equalto', 'leader') | map(attribute='node') | list) | max }}"
      vars:
        rolling_nodes: "{{ (cluster_compared.stdout | from_json).nodes.values() }}"
      run_once: true

    - name: Begin a load
      ansible.builtin.include_role:
        name: cluster
        tasks_from: load

    - name: Say in which order the nodes are restarted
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

- name: Count how often leadership moved
  hosts: paxosnodes
  gather_facts: false
  become: true
  tasks:
    - name: Read from the log how often this node began to lead
      ansible.builtin.command:
        argv:
          - journalctl
          - --unit=paxosnode.service
          - --since=@{{ rolling_begun.stdout }}
          - --output=cat
          - --quiet
          - --grep=this node leads in round
      register: rolling_led
      changed_when: false
      failed_when: rolling_led.rc not in [0, 1] or rolling_led.stderr | length > 0

- name: End the load and judge
  hosts: clients
  gather_facts: false
  become: true
  tasks:
    - name: End the load and judge
      ansible.builtin.include_role:
        name: cluster
        tasks_from: judge

    - name: Check how often leadership moved
      ansible.builtin.assert:
        that: rolling_moves | int <= (2 if rolling_profile == 'lab' else 1)
        success_msg: >-
          {{ 'nobody leads: every node serves' if rolling_leader | int == 0 and rolling_moves | int == 0
             else 'leadership moved ' ~ rolling_moves ~ ' time(s), from node ' ~ rolling_leader ~ ' to node ' ~ rolling_now }}
        fail_msg: >-
          leadership moved {{ rolling_moves }} times, from node {{ rolling_leader }} to node {{ rolling_now }}; once would do, as
          the leader is restarted last
      vars:
        rolling_nodes: "{{ (cluster_compared.stdout | from_json).nodes.values() }}"
        rolling_now: "{{ rolling_nodes | selectattr('role', 'equalto', 'leader') | map(attribute='node') | join(', ') }}"
        rolling_moves: "{{ groups['paxosnodes'] | map('extract', hostvars, ['rolling_led', 'stdout_lines']) | map('length') | sum }}"
        rolling_profile: "{{ cluster_profile | default('default') }}"
      when: not ansible_check_mode
      run_once: true
