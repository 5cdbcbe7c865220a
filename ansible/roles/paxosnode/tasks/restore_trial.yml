---
# Prove that the node can restore the backup, while its old data is still in use. Only the nodes have the application's code,
# and each needs room for both copies.

- name: Restore the backup into a scratch directory
  vars:
    paxosnode_restore_config: "{{ cluster_layout.node_dir }}/.restore-trial.yml"
    paxosnode_trial_dir: "{{ cluster_layout.state_dir }}/.restore-trial"
  block:
    - name: Write the configuration of the trial
      paxos.twisted.paxos_files:
        files:
          - {path: "{{ paxosnode_trial_dir }}", state: absent}
          - path: "{{ paxosnode_restore_config }}"
            content: "{{ cluster_config_content | replace('data_dir: ' ~ cluster_node_data, 'data_dir: ' ~ paxosnode_trial_dir) }}"

    - name: Restore the backup
      ansible.builtin.import_tasks: restore_data.yml
  rescue:
    - name: Report that the backup cannot be restored
      ansible.builtin.fail:
        msg: >-
          {{ inventory_hostname }} cannot restore {{ restore_backup.path }}. No node was stopped, and no data was changed.
          {{ ansible_failed_result.stderr | default('', true) or ansible_failed_result.msg }}
      when: ansible_failed_result is defined # with any_errors_fatal, healthy hosts also enter the rescue section
  always:
    - name: Remove the trial
      paxos.twisted.paxos_files:
        files: "{{ [paxosnode_trial_dir, paxosnode_restore_config, paxosnode_restore_copy] | paxos.twisted.absent_files }}"
