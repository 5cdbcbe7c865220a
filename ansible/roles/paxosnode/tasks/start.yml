---
# The first start of all nodes at once: alone, none could be ready.

- name: Begin with a backup
  ansible.builtin.include_tasks: restore.yml
  when: paxosnode_backup | length > 0 and not ansible_check_mode

- name: Make the data directory of a node that has never run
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

- name: Start the node, and at every boot
  ansible.builtin.systemd_service:
    name: "{{ cluster_unit }}"
    enabled: true
    state: started
    no_block: true
  when: not ansible_check_mode or cluster_machine.facts.unit.exists

- name: Let new nodes in, and those that have left out
  when:
    # After a scale.yml that has failed, the files say what the cluster has not decided yet.
    - scale_members is defined or cluster_found | changes_members(lookup('ansible.builtin.template', 'roles/cluster/templates/cluster.yml.j2'))
    - not ansible_check_mode
  block:
    - name: Wait until the node answers
      ansible.builtin.uri:
        url: "{{ paxosnode_pages }}/status"
        client_cert: "{{ paxosnode_cert or omit }}"
        client_key: "{{ paxosnode_key or omit }}"
        validate_certs: false # the machine asks itself
        timeout: 3
      register: paxosnode_answers
      until: paxosnode_answers is succeeded
      retries: "{{ paxosnode_ready_timeout }}"
      delay: 1

    - name: Change the members
      ansible.builtin.command:
        argv: ["{{ cluster_home }}/bin/paxosctl", --config, "{{ cluster_node_config }}", members, set, --wait, "{{ paxosnode_ready_timeout }}s"]
      register: paxosnode_members
      changed_when: "'nothing to do' not in paxosnode_members.stderr"
      run_once: true

- name: Wait until it serves
  ansible.builtin.import_tasks: wait.yml
  when: not ansible_check_mode
