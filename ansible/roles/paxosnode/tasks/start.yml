---
# Start all nodes together, because a node cannot become ready without a quorum.

- name: Initialize the node from a backup
  ansible.builtin.include_tasks: restore.yml
  when: paxosnode_restore_from | length > 0 and not ansible_check_mode

- name: Initialize the data directory of a new node
  ansible.builtin.command:
    argv:
      - runuser
      - --user={{ paxosnode_user }}
      - --
      - "{{ cluster_home }}/bin/python"
      - -c
      - |-
        import pathlib, sys
        from paxos_twisted.storage.directory import create
        create(pathlib.Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
      - "{{ cluster_node_data }}"
      - "{{ cluster_name }}"
      - "{{ paxosnode_id }}"
    creates: "{{ cluster_node_data }}/node.db"
  when: not cluster_machine.facts.data.has_log

- name: Start and enable the node
  ansible.builtin.systemd_service:
    name: "{{ cluster_unit }}"
    enabled: true
    state: started
    no_block: true
  when: not ansible_check_mode or cluster_machine.facts.unit.exists

- name: Reconcile the membership with the inventory
  when:
    # After a failed scale.yml run, the configuration files may list a membership that the cluster has not committed.
    - scale_members is defined or cluster_found | changes_members(cluster_config_content)
    - not ansible_check_mode
  block:
    - name: Wait for the node's HTTP endpoint
      ansible.builtin.uri:
        url: "{{ paxosnode_api_url }}/status"
        client_cert: "{{ paxosnode_cert or omit }}"
        client_key: "{{ paxosnode_key or omit }}"
        validate_certs: false # the host connects to its own node
        timeout: 3
      register: paxosnode_responses
      until: paxosnode_responses is succeeded
      retries: "{{ paxosnode_ready_timeout }}"
      delay: 1

    - name: Apply the membership change
      ansible.builtin.command:
        argv: ["{{ cluster_home }}/bin/paxosctl", -c, "{{ cluster_node_config }}", --output=json, member, apply, --wait, "{{ paxosnode_ready_timeout }}s"]
      register: paxosnode_members
      changed_when: paxosnode_members.rc != 0 or (paxosnode_members.stdout | from_json).changed
      run_once: true

- name: Wait for the node to become ready
  ansible.builtin.import_tasks: wait.yml
  when: not ansible_check_mode
