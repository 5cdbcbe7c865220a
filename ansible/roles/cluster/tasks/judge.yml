---
# Ends the load of load.yml. Fails if a single command of a client failed, or if the nodes differ.

- name: End the load
  ansible.builtin.systemd_service:
    name: paxos-load.service
    state: stopped
  changed_when: false
  failed_when: false
  when: cluster_load | bool
  run_once: true

- name: Read what the clients saw
  ansible.builtin.slurp:
    src: /run/paxos-load.json
  register: cluster_seen
  when: cluster_load | bool
  run_once: true

- name: Judge
  ansible.builtin.assert:
    that:
      - cluster_bench.together.answered > 0
      - cluster_bench.together.refused == 0
      - cluster_bench.together.unknown == 0
    success_msg: >-
      {{ cluster_bench.together.answered }} commands answered, none failed; the longest wait of a client was
      {{ cluster_bench.together.longest_gap.ms | round(0) | int }} ms
    fail_msg: >-
      The clients noticed it: {{ cluster_bench.together.answered }} commands answered,
      {{ cluster_bench.together.refused }} refused, {{ cluster_bench.together.unknown }} with unknown outcome
  vars:
    cluster_bench: "{{ cluster_seen.content | b64decode | from_json }}"
  when: cluster_load | bool
  run_once: true

- name: Compare the nodes
  ansible.builtin.import_tasks: compare.yml
