---
# Create the node's data directory from paxosnode_restore_from. The node verifies the state hash at startup.

- name: Restore the backup
  vars:
    paxosnode_copy: "{{ cluster_node_data | dirname }}/{{ paxosnode_restore_from | basename }}"
  block:
    # The marker lets a rerun recognize its own data. The preflight checks allow no other leftovers.
    - name: Mark the restore as unfinished
      paxos_files:
        files: [{path: "{{ paxosnode_restore_marker }}", content: "{{ cluster_backup_digest }}"}]

    - name: Copy the backup to the host
      ansible.builtin.copy:
        src: "{{ paxosnode_restore_from | expanduser | realpath }}"
        dest: "{{ paxosnode_copy }}"
        owner: "{{ paxosnode_user }}"
        mode: "0600"
      diff: false # the backup contains application data and password hashes

    - name: Create the data directory from the backup
      ansible.builtin.command:
        argv: >-
          {{ paxosnode_as_user + [cluster_home ~ '/bin/paxosctl', '--config', cluster_node_config, 'restore', paxosnode_copy, paxosnode_id | string] }}
      register: paxosnode_restored
      changed_when: true

    - name: Show the warnings of the restore
      ansible.builtin.debug:
        msg: "{{ paxosnode_restored.stderr }}"
      when: paxosnode_restored.stderr | length > 0
  always:
    - name: Remove the backup from the host
      ansible.builtin.file:
        path: "{{ paxosnode_copy }}"
        state: absent
