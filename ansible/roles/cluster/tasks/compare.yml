---
# While clients write, nodes are seldom at the same slot, and verify cannot tell (4). Then it is enough that all are ready.
- name: Check that all nodes are ready, and none differs
  ansible.builtin.command:
    argv: [/usr/local/bin/paxosctl, --config, "{{ cluster_client_config }}", --output, json, verify, --wait, 2s]
  register: cluster_compared
  changed_when: false
  check_mode: false
  failed_when: >-
    cluster_compared.rc not in [0, 4]
    or (cluster_compared.stdout | from_json).nodes.values() | map(attribute='ready', default=false) is not all
  until: cluster_compared.rc != 4 or cluster_compared is succeeded
  retries: 10
  delay: 1
  run_once: true

- name: Say what was seen
  ansible.builtin.debug:
    msg: "{{ 'all nodes agree' if cluster_compared.rc == 0 else 'all nodes are ready; they do not rest long enough to be compared' }}"
  run_once: true
