---
# Verify the latest backup, now and weekly, by restoring it into a temporary cluster on the backup host and comparing state
# hashes. The PaxosBackupUnverified alert fires after a week without a successful test. The deployed cluster is not modified.
# backup.yml imports this playbook, and both must use the same backup_dir.
#
#   ansible-playbook ansible/verify_backup.yml

- name: Check the inventory and the hosts
  ansible.builtin.import_playbook: check_hosts.yml
  vars:
    preflight_changed_hosts: clients[0]
    preflight_required_hosts: ["clients[0]"]

- name: Verify the latest backup with a test restore
  hosts: clients[0]
  gather_facts: false
  become: true
  vars:
    backup_is_verification: true
  roles:
    - role: backup
