---
# Replace a node whose disk or machine is lost, while clients go on working: it begins anew, and gets the data from the
# others. If its machine is another one, write that into the inventory first. What is left of its data is kept beside the
# new one. With cluster_load it fails if a single command failed.
#
#   ansible-playbook replace.yml -e replace_node=node2

- name: Check which node is meant
  hosts: paxosnodes
  gather_facts: false
  tasks:
    - name: Check which node is meant
      ansible.builtin.assert:
        that: replace_node | default('') in groups['paxosnodes']
        quiet: true
        fail_msg: "Say which node to replace, such as -e replace_node={{ groups['paxosnodes'] | first }}. Nothing was touched."
      run_once: true

    - name: Let it begin anew
      ansible.builtin.set_fact:
        paxosnode_first_start: ["{{ replace_node }}"]

- name: Put its old data aside
  hosts: "{{ replace_node | default([]) }}"
  gather_facts: false
  become: true
  tasks:
    - name: Look at the machine
      paxos_facts:
        data_dir: /var/lib/paxosnode/data
      register: replace_machine

    - name: Stop the node
      ansible.builtin.systemd_service:
        name: paxosnode.service
        state: stopped
      when: replace_machine.facts.unit.exists

    - name: Put its old data aside
      ansible.builtin.shell: mv /var/lib/paxosnode/data "/var/lib/paxosnode/data-until-$(date +%Y%m%d-%H%M%S)"
      changed_when: true
      when: replace_machine.facts.data.has_log

- name: Let it in
  ansible.builtin.import_playbook: scale.yml
