---
# Back the cluster up by a timer, on the first host of the group clients. The oldest backups go when there are more than
# backup_keep. When the newest one is too old, PaxosBackupOld fires.
# This playbook makes a first backup, and ends with restore.yml, which tries it.
#
#   ansible-playbook backup.yml
#   ansible-playbook backup.yml -e backup_folder=/mnt/elsewhere -e backup_calendar=hourly -e backup_keep=48

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: ["clients[0]"]

- name: Back up
  hosts: clients[0]
  gather_facts: false
  become: true
  roles:
    - role: backup

- name: Try it
  ansible.builtin.import_playbook: restore.yml
