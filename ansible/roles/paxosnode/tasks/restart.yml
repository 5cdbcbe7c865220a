---
# Include this from a play with `serial: 1`, so that only one node is down at a time. After start.yml,
# paxosnode_is_outdated tells whether the node needs a restart.

- name: Query the other nodes
  ansible.builtin.command:
    argv: ["{{ cluster_bin }}/paxosctl", --config, "{{ cluster_node_config }}", --output=json, status, "--wait={{ 3 if cluster_plan.is_partial else 20 }}s"]
  register: paxosnode_others
  changed_when: false
  failed_when: paxosnode_others.rc not in [0, 4]
  check_mode: false

- name: Require all other nodes to be ready
  ansible.builtin.fail:
    msg: "{{ inventory_hostname }} was not restarted, because {{ paxosnode_problems | join('; ') }}."
  vars:
    paxosnode_problems: "{{ paxosnode_others.stdout | paxos.twisted.readiness_problems([paxosnode_id | int]) }}"
  when: not cluster_plan.is_partial and not ansible_check_mode and paxosnode_problems | length > 0

- name: Defer the restart of a node that the quorum needs
  ansible.builtin.debug:
    msg: "{{ inventory_hostname }} keeps its old release and settings, because the quorum needs it. Run deploy.yml again when more nodes are up."
  register: paxosnode_deferral
  when: cluster_plan.is_partial and not paxosnode_others.stdout | paxos.twisted.has_quorum_without(paxosnode_id | int)

- name: Restart the node
  when: paxosnode_deferral is skipped
  block:
    - name: Restart the paxosnode service
      paxos.twisted.paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_unit }}"
        enabled: true
        state: restarted

    - name: Wait for the node to become ready
      ansible.builtin.import_tasks: wait.yml
      when: not ansible_check_mode
