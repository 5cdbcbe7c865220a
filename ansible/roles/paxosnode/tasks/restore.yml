---
# Create the node's data directory from restore_backup. The node verifies the state hash at startup.

- name: Restore the backup
  vars:
    paxosnode_restore_config: "{{ cluster_node_config }}"
  block:
    # The marker lets a rerun recognize its own data, and keeps deploy.yml from starting only some of the nodes.
    - name: Mark the restore as unfinished
      paxos.twisted.paxos_files:
        files: [{path: "{{ paxosnode_restore_marker }}", content: "{{ restore_backup.digest }}"}]

    - name: Restore the backup
      ansible.builtin.import_tasks: restore_data.yml

    - name: Show the warnings of the restore
      ansible.builtin.debug:
        msg: "{{ paxosnode_restored.stderr | replace(paxosnode_restore_copy, 'the backup') }}"
      when: paxosnode_restored.stderr | length > 0
      run_once: true
  always:
    - name: Remove the backup from the host
      paxos.twisted.paxos_files:
        files: "{{ [paxosnode_restore_copy] | paxos.twisted.absent_files }}"
