---
# Verify the newest backup of each backup host, now and weekly, by restoring it into a temporary cluster there and comparing
# state hashes. Then copy the newest of them to the controller. The deployed cluster is not modified, and may be down.
#
#   ansible-playbook paxos.twisted.verify_backup

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: ["clients:paxosnodes"]

- name: Verify the newest backup with a test restore
  hosts: clients:paxosnodes
  gather_facts: false
  strategy: linear
  become: true
  vars:
    backup_is_verification: true
  tasks:
    - name: Check that the hosts belong to this cluster
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: preflight_owner
      when: cluster_machine is not defined

    - name: Choose the backup hosts
      ansible.builtin.include_role:
        name: paxos.twisted.backup
        tasks_from: select

    - name: Verify the newest backup
      ansible.builtin.include_role:
        name: paxos.twisted.backup
