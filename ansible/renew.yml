---
# Give nodes and clients new certificates, while clients go on working. Nothing is restarted. Ends when every node uses its
# new one.
#
#   ansible-playbook renew.yml

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes]

- name: Check the machines
  hosts: all
  gather_facts: false
  become: true
  tasks:
    - name: Check the machines
      ansible.builtin.include_role:
        name: cluster
        tasks_from: machines

- name: Make the certificates
  hosts: paxosnodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: Check the cluster, and make them
      ansible.builtin.include_role:
        name: cluster
        tasks_from: nodes
      vars:
        cluster_renew_all: "{{ not ansible_check_mode }}"

- name: Begin a load
  hosts: clients
  gather_facts: false
  become: true
  tasks:
    - name: Begin a load
      ansible.builtin.include_role:
        name: cluster
        tasks_from: load

- name: Give them to the nodes
  hosts: paxosnodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: Write its certificate
      ansible.builtin.include_role:
        name: paxosnode
        tasks_from: renew

- name: Give one to Prometheus
  hosts: monitoring
  gather_facts: false
  become: true
  tags: [monitoring]
  tasks:
    - name: Write its certificate
      ansible.builtin.include_role:
        name: prometheus
        tasks_from: certificate

- name: Give them to the clients, and judge
  hosts: clients
  gather_facts: false
  become: true
  tasks:
    - name: Write its certificate
      ansible.builtin.include_role:
        name: bankclient
        tasks_from: certificate

    - name: End the load and judge
      ansible.builtin.include_role:
        name: cluster
        tasks_from: judge
