---
# Back the cluster up by a timer, on the first host of the group clients. The oldest backups go when there are more than
# backup_keep. When the newest one is too old, PaxosBackupOld fires.
#
# Each week the newest backup is restored there as a second cluster, whose state must be the same. When that has not
# succeeded for a week, PaxosBackupUntried fires. This playbook ends with a first backup and its trial.
#
#   ansible-playbook backup.yml
#   ansible-playbook backup.yml -e backup_folder=/mnt/elsewhere -e backup_calendar=hourly -e backup_keep=48

- name: Check the inventory
  hosts: all
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the inventory
      ansible.builtin.include_role:
        name: cluster
        tasks_from: inventory

- name: Back up
  hosts: clients[0]
  gather_facts: false
  become: true
  pre_tasks:
    - name: Begin a load
      ansible.builtin.include_role:
        name: cluster
        tasks_from: load
  roles:
    - role: backup
  post_tasks:
    - name: End the load and judge
      ansible.builtin.include_role:
        name: cluster
        tasks_from: judge
