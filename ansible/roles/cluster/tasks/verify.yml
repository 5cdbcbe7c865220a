---
- name: Limit the time to wait for the nodes
  ansible.builtin.set_fact:
    cluster_deadline: "{{ now().timestamp() + 10 }}"
  run_once: true

# Under write load, the nodes are rarely at the same slot, so verify may be inconclusive (exit code 4).
- name: Check that no node has diverged
  ansible.builtin.command:
    argv: ["{{ cluster_bin }}/paxosctl", --config, "{{ cluster_client_config }}", --output, json, verify, --wait, 2s]
  register: cluster_compared
  changed_when: false
  check_mode: false
  failed_when: cluster_compared.rc not in [0, 4]
  until: cluster_compared.rc != 4 or not cluster_compared.stdout | paxos.twisted.readiness_problems(cluster_skipped_ids) or now().timestamp() > cluster_deadline
  retries: 10
  delay: 1
  run_once: true

- name: Check that the nodes are ready
  ansible.builtin.assert:
    that: cluster_problems | length == 0
    success_msg: >-
      {{ 'all nodes agree' if cluster_compared.rc == 0
         else cluster_compared.stdout | paxos.twisted.readiness_problems | join('; ')
         or 'all nodes are ready; their states could not be compared because of ongoing writes' }}
    fail_msg: "As seen from {{ inventory_hostname }}, {{ cluster_problems | join('; ') }}. To start a stopped node, run deploy.yml."
  vars:
    # The nodes that are left out may be down, unless no node serves at all.
    cluster_is_serving: "{{ cluster_compared.stdout | paxos.twisted.readiness_problems | length < cluster_inventory_nodes | length }}"
    cluster_problems: "{{ cluster_compared.stdout | paxos.twisted.readiness_problems(cluster_skipped_ids if cluster_is_serving else []) }}"
  run_once: true
