---
# The data directory of a node of a new cluster, made of paxosnode_backup. The node checks the state hash when it starts.

- name: Restore the backup
  vars:
    paxosnode_copy: "{{ cluster_node_data | dirname }}/{{ paxosnode_backup | basename }}"
  block:
    - name: Bring the backup to the machine
      ansible.builtin.copy:
        src: "{{ paxosnode_backup }}"
        dest: "{{ paxosnode_copy }}"
        owner: "{{ paxosnode_user }}"
        mode: "0600"

    - name: Make the data directory of it
      ansible.builtin.command:
        argv:
          - runuser
          - --user={{ paxosnode_user }}
          - --
          - "{{ cluster_home }}/bin/paxosctl"
          - --config={{ cluster_node_config }}
          - restore
          - "{{ paxosnode_copy }}"
          - "{{ paxosnode_id }}"
      changed_when: true
  always:
    - name: Remove the copy
      ansible.builtin.file:
        path: "{{ paxosnode_copy }}"
        state: absent
