---
# Start all nodes together, because a node cannot become ready without a quorum.

- name: Initialize the node from a backup
  ansible.builtin.include_tasks: restore.yml
  when: cluster_is_restoring and not paxosnode_keeps_data and not ansible_check_mode

- name: Mark the restore as finished
  paxos.twisted.paxos_files:
    files: "{{ [paxosnode_restore_marker] | paxos.twisted.absent_files }}"
  when: cluster_is_restoring or (cluster_machine.facts.data.restoring | length > 0 and not cluster_plan.is_partial)

- name: Initialize the data directory of a new node
  ansible.builtin.command:
    argv: "{{ paxosnode_as_user + [cluster_home ~ '/bin/paxosctl', '--config', cluster_node_config, 'member', 'init', paxosnode_id | string] }}"
    creates: "{{ cluster_node_data }}/node.db"
  when: not cluster_machine.facts.data.has_log and not cluster_is_restoring

- name: Start and enable the node
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ cluster_unit }}"
    enabled: true
    state: started
  register: paxosnode_service

- name: Compare the running node's deployment hash
  ansible.builtin.set_fact:
    paxosnode_is_outdated: "{{ paxosnode_service.deployment not in ['', paxosnode_deployment] }}"

- name: Reconcile the membership with the inventory
  ansible.builtin.include_tasks: membership.yml
  when:
    # After a failed scale.yml run, the configuration files may list a membership that the cluster has not committed.
    - scale_members is defined or cluster_found | paxos.twisted.changes_members(cluster_config_content)
    - not cluster_is_restoring
    - not ansible_check_mode

- name: Wait for the node to become ready
  ansible.builtin.import_tasks: wait.yml
  when: not ansible_check_mode

# Without this record, hosts that have lost everything would look like new ones, and get an empty cluster.
- name: Record the deployment on the controller
  paxos.twisted.paxos_files:
    files: [{path: "{{ cluster_deployment_record }}", content: "{{ {'cluster': cluster_name | string} | to_json }}\n"}]
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  when: cluster_deployment_record is not exists
  register: paxosnode_recorded
  failed_when: false # a CI job may get the directory read-only, and the deployment must not stop halfway
  run_once: true

- name: Warn that the deployment is not recorded
  ansible.builtin.debug:
    msg: >-
      WARNING: {{ cluster_deployment_record | normpath }} cannot be written: {{ paxosnode_recorded.msg | default('') }}. Until it exists,
      deploy.yml would create an empty cluster if all hosts were reinstalled. Run deploy.yml once where cluster_cert_dir is writable.
  when: cluster_deployment_record is not exists and not ansible_check_mode
  run_once: true
