---
# Create a new cluster from a backup file on the controller. The hosts must have no data; destroy.yml removes it.
# If the playbook is interrupted, run it again.
#
#   ansible-playbook ansible/restore.yml -e paxosnode_restore_from=FILE

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes]

- name: Check the backup file
  hosts: paxosnodes
  gather_facts: false
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Require a backup file
      ansible.builtin.fail:
        msg: >-
          Name a backup file on the controller: -e paxosnode_restore_from=FILE. No changes were made. To test the latest backup
          without changing the cluster, run verify_backup.yml.
      when: paxosnode_restore_from | default('') | length == 0
      run_once: true

    - name: Check that the backup file exists
      ansible.builtin.fail:
        msg: "{{ paxosnode_restore_from | expanduser | realpath }} is not a file on the controller. No changes were made."
      when: paxosnode_restore_from | expanduser is not file
      run_once: true

- name: Deploy the cluster with the backup's state
  ansible.builtin.import_playbook: deploy.yml
