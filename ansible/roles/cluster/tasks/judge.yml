---
# Ends the load of load.yml. Fails if a single command of a client failed, or if the nodes differ.

- name: Ask the clients
  when: cluster_load | bool and not ansible_check_mode
  run_once: true
  block:
    - name: End the load
      ansible.builtin.systemd_service:
        name: paxos-load.service
        state: stopped
      changed_when: false
      failed_when: false

    - name: Read what the clients saw
      ansible.builtin.slurp:
        src: /run/paxos-load.json
      register: cluster_seen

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

- name: Compare the nodes
  ansible.builtin.import_tasks: compare.yml
  when: not ansible_check_mode
