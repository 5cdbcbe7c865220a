---
# Let the cluster have the members that the inventory names, while clients go on working. New machines are installed, get
# the data from the others, and then a vote. Machines that are not in the group paxosnodes any more leave: their node is
# stopped, and its data stays there. With cluster_load it fails if a single command failed. A second run changes nothing.
#
#   ansible-playbook scale.yml

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes]

- name: Begin a load
  hosts: clients
  gather_facts: false
  become: true
  tasks:
    - name: Begin a load
      ansible.builtin.include_role:
        name: cluster
        tasks_from: load

- name: Install, configure, and change the members
  ansible.builtin.import_playbook: deploy.yml
  vars:
    scale_members: true

- name: Stop nodes that have left
  hosts: all:!paxosnodes
  gather_facts: false
  become: true
  tasks:
    - name: Stop the node, if there is one
      ansible.builtin.systemd_service:
        name: paxosnode.service
        enabled: false
        state: stopped
      when: cluster_machine.facts.unit.exists and cluster_machine.facts | cluster_of == cluster_name | default('lab') | string

- name: End the load and judge
  hosts: clients
  gather_facts: false
  become: true
  tasks:
    - name: End the load and judge
      ansible.builtin.include_role:
        name: cluster
        tasks_from: judge
