---
# Try the newest backup, now and each week: restore it as a second cluster, beside the backups and for a moment. Its state
# must be that of the backup, else this playbook fails. When that has not succeeded for a week, PaxosBackupUntried fires.
# The cluster of the inventory is not touched. backup.yml ends with this; both need the same backup_folder.
#
#   ansible-playbook restore.yml
#
# To bring a backup back for good, give it to machines that have no data: ansible-playbook deploy.yml -e paxosnode_backup=FILE

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: ["clients[0]"]

- name: Try the newest backup
  hosts: clients[0]
  gather_facts: false
  become: true
  vars:
    backup_is_trial: true
  roles:
    - role: backup
