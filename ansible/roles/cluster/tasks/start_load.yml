---
# If cluster_test_load_enabled is set, run a benchmark on the play's first host until stop_load.yml stops it.

- name: Choose an auction name for the test load
  ansible.builtin.set_fact:
    cluster_auction: load-{{ now(fmt='%s') }}
  run_once: true

# Every bid in a nonexistent auction gets the same reply, which would test nothing.
- name: Open the auction for the test load
  ansible.builtin.command:
    argv: ["{{ cluster_bin }}/auctionclient", "--config={{ cluster_client_config }}", start, "{{ cluster_auction }}", open]
  changed_when: false
  when: cluster_test_load_enabled | bool and cluster_application == 'auction'
  run_once: true

- name: Start the test load
  when: cluster_test_load_enabled | bool and not ansible_check_mode
  run_once: true
  block:
    - name: Write the test load's unit
      paxos_files:
        files:
          - {path: "{{ cluster_layout.run_dir }}", state: directory, mode: "0700"}
          - {path: "{{ cluster_layout.run_dir }}/load.json", state: absent}
          - "{{ cluster_machine.facts | owner_check_file }}"
          - "{{ cluster_load_service | unit_file(cluster_machine.facts) }}"
        prune: ["{{ cluster_layout.run_dir }}/load-*.prom"]
      vars:
        cluster_load_service:
          name: paxos-load
          description: Test load for Paxos-Twisted cluster {{ cluster_name }}
          argv: "{{ cluster_bench_argv | flatten + (['--auction=' ~ cluster_auction] if cluster_application == 'auction' else []) }}"
          settings:
            StandardOutput: file:{{ cluster_layout.run_dir }}/load.json
            StandardError: journal
            KillSignal: SIGINT
            TimeoutStopSec: 30
        cluster_bench_argv:
          - "{{ cluster_bin }}/{{ cluster_client[0] }}"
          - "{{ cluster_client[1:] }}"
          - --config={{ cluster_client_config }}
          - --output=json
          - --bench
          - --clients=4
          - --requests=1000000
          # The lab profile decides one command at a time, so 100 per second can overload it on a busy host.
          - --rate={{ 10 if cluster_profile == 'lab' or cluster_alpha | default(0, true) | int == 1 else 100 }}
          - --no-progress
          - --metrics-file={{ cluster_layout.run_dir }}/{{ cluster_auction }}.prom
      changed_when: false

    # This also replaces any load that a failed run has left behind.
    - name: Start the test load's service
      paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_layout.units['paxos-load'] }}"
        state: restarted
      changed_when: false

    # Without this wait, a short operation could finish before the benchmark starts.
    - name: Wait for the first reply to the test load
      ansible.builtin.wait_for:
        path: "{{ cluster_layout.run_dir }}/{{ cluster_auction }}.prom"
        search_regex: bankclient_request_duration_seconds_count\S* [1-9]
        timeout: 20
        msg: >-
          The test load received no replies. Check that the cluster is available, and run this on {{ inventory_hostname }}:
          {{ cluster_layout.journal | join(' ') }} --unit={{ cluster_layout.units['paxos-load'] }}
