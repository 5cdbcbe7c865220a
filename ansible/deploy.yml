---
# From bare machines to a serving, monitored cluster. A second run changes nothing. docs/running.md explains it.
#
#   ansible-playbook deploy.yml                       the machines of inventories/lab
#   ansible-playbook deploy.yml --check --diff        what it would change
#   ansible-playbook deploy.yml --tags monitoring     only Prometheus and all around it; or: grafana, nodes, clients
#   ansible-playbook deploy.yml --tags verify         look whether all works, and change no machine
#   ansible-playbook deploy.yml -e deploy_stop_all=yes   for changes that all nodes must make at the same time
#   ansible-playbook deploy.yml -e paxosnode_backup=FILE  a new cluster that begins with this backup

- name: Install and configure
  ansible.builtin.import_playbook: prepare.yml

- name: Restart nodes whose program or configuration has changed, one at a time
  hosts: paxosnodes
  gather_facts: false
  become: true
  serial: 1
  max_fail_percentage: 0
  tags: [nodes]
  tasks:
    - name: Restart the node
      ansible.builtin.include_role:
        name: paxosnode
        tasks_from: restart

- name: Verify the nodes
  hosts: paxosnodes
  gather_facts: false
  become: true
  tags: [nodes, verify]
  tasks:
    - name: Verify the node
      ansible.builtin.include_role:
        name: paxosnode
        tasks_from: verify
      when: not ansible_check_mode or cluster_machine.facts.unit.exists

    - name: Remove old releases
      ansible.builtin.include_role:
        name: cluster
        tasks_from: cleanup
      when: cluster_release is defined

- name: Configure the clients
  hosts: clients
  gather_facts: false
  become: true
  tags: [clients]
  roles:
    - role: bankclient

- name: Watch the machines
  hosts: all
  gather_facts: false
  become: true
  tags: [monitoring]
  roles:
    - role: node_exporter

- name: Watch the cluster
  hosts: monitoring
  gather_facts: false
  become: true
  tags: [monitoring]
  roles:
    - role: prometheus
    - role: grafana
      tags: [grafana]

- name: Verify the cluster
  hosts: clients
  gather_facts: false
  become: true
  tags: [verify]
  tasks:
    # scale.yml does it at its end.
    - name: Compare the nodes
      ansible.builtin.include_role:
        name: cluster
        tasks_from: compare
      when: cluster_auction is not defined and not ansible_check_mode
