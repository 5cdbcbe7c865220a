---
# Under write load, the nodes are rarely at the same slot, so verify may be inconclusive (exit code 4). In that case, only
# require that all nodes are ready.
- name: Check that all nodes are ready and none has diverged
  ansible.builtin.command:
    argv: ["{{ cluster_bin }}/paxosctl", --config, "{{ cluster_client_config }}", --output, json, verify, --wait, 2s]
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

- name: Print the result of the consistency check
  ansible.builtin.debug:
    msg: "{{ 'all nodes agree' if cluster_compared.rc == 0 else 'all nodes are ready; their states could not be compared because of ongoing writes' }}"
  run_once: true
