---
# Replace a node whose disk or machine is lost, while clients go on working: it begins anew, and gets the data from the
# others. If its machine is another one, write that into the inventory first. What is left of its data is kept beside the
# new one. With cluster_load it fails if a single command failed.
#
#   ansible-playbook replace.yml -e replace_node=node2

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: ["{{ replace_node if replace_node | default('') in groups['paxosnodes'] else 'paxosnodes' }}"]

- name: Check the machines
  hosts: all
  gather_facts: false
  become: true
  tasks:
    - name: Check which node is meant
      ansible.builtin.assert:
        that: replace_node | default('') in groups['paxosnodes']
        quiet: true
        fail_msg: "Say which node to replace, such as -e replace_node={{ groups['paxosnodes'] | first }}. Nothing was touched."
      run_once: true

    - name: Check the machines
      ansible.builtin.include_role:
        name: cluster
        tasks_from: machines

- name: Check the cluster
  hosts: paxosnodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: Check the cluster
      ansible.builtin.include_role:
        name: cluster
        tasks_from: nodes
        public: true

    - name: Ask whether the node serves
      ansible.builtin.uri:
        url: http://{{ cluster_nodes_known | selectattr('host', 'equalto', inventory_hostname) | map(attribute='http') | first }}/readyz
      register: replace_ready
      failed_when: false
      check_mode: false

    # After a rescue they are fewer than the inventory names.
    - name: Ask it who the members are
      ansible.builtin.command:
        argv: [/usr/local/bin/paxosctl, --config, "{{ cluster_node_config }}", --output, json, members]
      register: replace_members
      changed_when: false
      check_mode: false
      when: replace_ready.status == 200 and inventory_hostname != replace_node

    - name: Check that the others can go on
      ansible.builtin.assert:
        that: replace_told | length > replace_count | int // 2
        quiet: true
        fail_msg: >-
          Without {{ replace_node }}, {{ replace_told | length }} of {{ replace_count }} members serve. A majority must, to let a
          new node in. Nothing was touched. Start the others, or see "When most nodes are lost" in docs/running.md.
      vars:
        replace_told: >-
          {{ groups['paxosnodes'] | map('extract', hostvars, 'replace_members') | selectattr('stdout', 'defined')
             | map(attribute='stdout') | map('from_json') }}
        replace_count: "{{ (replace_told[0].members if replace_told | length > 0 else groups['paxosnodes']) | length }}"
      run_once: true

- name: Put its old data aside
  hosts: "{{ replace_node | default([]) }}"
  gather_facts: false
  become: true
  tasks:
    - name: Stop the node
      ansible.builtin.systemd_service:
        name: paxosnode.service
        state: stopped
      when: cluster_machine.facts.unit.exists

    - name: Put its old data aside
      ansible.builtin.shell: mv /var/lib/paxosnode/data "/var/lib/paxosnode/data-until-$(date +%Y%m%d-%H%M%S)"
      changed_when: true
      when: cluster_machine.facts.data.has_log

- name: Let it in
  ansible.builtin.import_playbook: scale.yml
