---
# Schedule backups with a systemd timer on the first host in the clients group, and keep the latest backup_retention_count of them. The
# PaxosBackupOld alert fires when the latest backup is too old. This playbook also takes a backup immediately and verifies it
# with verify_backup.yml.
#
#   ansible-playbook ansible/backup.yml
#   ansible-playbook ansible/backup.yml -e backup_dir=/mnt/elsewhere -e backup_schedule=hourly -e backup_retention_count=48

- name: Check the inventory and the hosts
  ansible.builtin.import_playbook: check_hosts.yml
  vars:
    preflight_changed_hosts: clients[0]
    preflight_required_hosts: ["clients[0]"]

- name: Schedule backups
  hosts: clients[0]
  gather_facts: false
  become: true
  roles:
    - role: backup

- name: Verify the backup
  ansible.builtin.import_playbook: verify_backup.yml
