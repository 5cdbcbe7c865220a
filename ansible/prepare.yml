---
# Bring program and settings to all machines, and start what does not run. Nothing that runs is restarted. deploy.yml and
# upgrade.yml begin with it.

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml

# Without any_errors_fatal: a machine that cannot be reached is to be told in a sentence, together with all others.
- name: Check the machines
  hosts: all
  gather_facts: false
  become: true
  tags: [always]
  tasks:
    - name: Check the machines
      ansible.builtin.include_role:
        name: cluster
        tasks_from: machines

- name: Check the cluster
  hosts: paxosnodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Check the cluster
      ansible.builtin.include_role:
        name: cluster
        tasks_from: nodes

- name: Install the programs
  hosts: paxosnodes:clients
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [nodes, clients]
  tasks:
    - name: Build the release
      ansible.builtin.include_role:
        name: cluster
        tasks_from: build

    - name: Install the release
      ansible.builtin.include_role:
        name: cluster
        tasks_from: release

- name: Configure the nodes
  hosts: paxosnodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [nodes]
  roles:
    - role: paxosnode

# Not before they have accepted the release and their settings: they could not be started again.
- name: Stop all nodes, if they were told to
  hosts: paxosnodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [nodes]
  tasks:
    - name: Stop the node
      ansible.builtin.systemd_service:
        name: paxosnode.service
        state: stopped
      when:
        - deploy_stop_all | default(false) | bool
        - cluster_machine.facts.unit.exists

# Not before the nodes have accepted the release: one that is too old for the cluster could not even make a backup.
- name: Use the commands of the release
  hosts: paxosnodes:clients
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [nodes, clients]
  tasks:
    - name: Use the commands of the release
      ansible.builtin.include_role:
        name: cluster
        tasks_from: commands

- name: Start nodes that do not run
  hosts: paxosnodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [nodes]
  tasks:
    - name: Start the node
      ansible.builtin.include_role:
        name: paxosnode
        tasks_from: start
