---
# Take a backup now, schedule further ones on two hosts, and run verify_backup.yml. A setting that neither the inventory nor the
# command line names stays as it is installed. At first, a backup is taken daily, and 14 are kept. See roles/backup/README.md.
#
#   ansible-playbook paxos.twisted.backup
#   ansible-playbook paxos.twisted.backup -e backup_dir=/mnt/elsewhere -e backup_schedule=hourly -e backup_retention_count=48

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: ["clients:paxosnodes"]

- name: Take and schedule backups
  hosts: clients:paxosnodes
  gather_facts: false
  strategy: linear
  become: true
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

    - name: Take and schedule backups
      ansible.builtin.include_role:
        name: paxos.twisted.backup

- name: Verify the backup
  ansible.builtin.import_playbook: verify_backup.yml
