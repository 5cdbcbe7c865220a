---
# Break the cluster on purpose under load, in every way of paxos_twisted/lab/stories/crash_tests.py, mend it, and judge: no
# answer is lost, no command takes effect twice, all nodes are equal, leadership moves no more than expected. The report is
# in reports/<run>/. Fails when a single property was violated. docs/breaking.md explains it.
#
#   ansible-playbook failover_test.yml
#   ansible-playbook failover_test.yml -e crash_test_scenarios=leader-killed,power-cut

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes]

- name: Check what is wanted
  hosts: all
  gather_facts: false
  any_errors_fatal: true
  tags: [prepare]
  tasks:
    - name: Check the inventory
      ansible.builtin.include_role:
        name: cluster
        tasks_from: inventory

    - name: Check the scenarios
      ansible.builtin.include_role:
        name: crash_test
        tasks_from: scenarios

- name: Prepare the machines
  hosts: all
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [prepare]
  roles:
    - role: crash_test

- name: Break them, and judge
  hosts: all
  gather_facts: false
  tasks:
    - name: Play the scenarios
      ansible.builtin.include_role:
        name: crash_test
        tasks_from: play
