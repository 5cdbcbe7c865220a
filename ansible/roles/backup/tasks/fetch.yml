---
# Copy the newest of the verified backups to the controller.

- name: Compare the hosts' backups
  ansible.builtin.include_tasks: find.yml

- name: Copy the verified backup to the controller
  when: inventory_hostname == (backup_verified | map(attribute='backup_found') | paxos.twisted.newest_backup).host | default('')
  vars:
    backup_verified: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('backup_result.stdout', 'search', backup_restored_pattern) }}"
  block:
    - name: Create the controller's backup directory
      ansible.builtin.file:
        path: "{{ backup_fetch_dir | expanduser | realpath }}"
        state: directory
        mode: "0700"
      changed_when: false
      delegate_to: localhost
      vars:
        ansible_connection: paxos.twisted.paxos_controller

    - name: Fetch the backup
      ansible.builtin.fetch:
        src: "{{ backup_result.stdout | regex_search(backup_restored_pattern) }}"
        dest: "{{ backup_fetch_dir | expanduser | realpath }}/"
        flat: true
      register: backup_copy
      changed_when: false

    - name: Print the path of the copy
      paxos.twisted.paxos_show:
        msg: >-
          To restore this backup: {{ 'restore.yml' | paxos.twisted.playbook_command(ansible_inventory_sources) }}
          -e paxosnode_restore_from={{ backup_copy.dest | quote }}
