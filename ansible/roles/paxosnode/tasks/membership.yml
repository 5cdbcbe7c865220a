---
- name: Wait until the node responds
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: poll
  vars:
    cluster_poll:
      goal: the node responds
      url: "{{ paxosnode_api_url }}/status"
      cert: "{{ paxosnode_cert }}"
      key: "{{ paxosnode_key }}"
      timeout: "{{ paxosnode_ready_timeout }}"
    cluster_poll_problem: >-
      {{ cluster_response.msg if cluster_response.status | default(0) != 200 else '' }}

- name: Report what may delay the membership change
  ansible.builtin.debug:
    msg: "{{ cluster_response.json.not_ready | default('the node is recovering its log') }}"
  when: not cluster_response.json.ready

- name: Apply the membership change
  ansible.builtin.command:
    argv: ["{{ cluster_home }}/bin/paxosctl", -c, "{{ cluster_node_config }}", --output=json, member, apply, --wait, "{{ paxosnode_ready_timeout }}s"]
  register: paxosnode_members
  changed_when: paxosnode_members.rc != 0 or (paxosnode_members.stdout | from_json).changed
  run_once: true
