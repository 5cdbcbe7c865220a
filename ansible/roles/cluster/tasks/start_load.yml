---
# If cluster_test_load_enabled is set, run a benchmark on the play's first host until stop_load.yml stops it.

- name: Choose an auction name for the test load
  ansible.builtin.set_fact:
    cluster_auction: load-{{ now(fmt='%s') }}
  run_once: true

# Every bid in a nonexistent auction gets the same reply, which would test nothing.
- name: Open the auction for the test load
  ansible.builtin.command:
    argv: [/usr/local/bin/auctionclient, "--config={{ cluster_client_config }}", start, "{{ cluster_auction }}", open]
  changed_when: false
  when: cluster_test_load_enabled | bool and cluster_application == 'auction'
  run_once: true

- name: Stop any test load left by a failed run
  ansible.builtin.systemd_service:
    name: paxos-load.service
    state: stopped
  changed_when: false
  failed_when: false
  when: cluster_test_load_enabled | bool
  run_once: true

- name: Start the paxos-load service
  ansible.builtin.command:
    argv: "{{ cluster_bench_argv | flatten + (['--auction=' ~ cluster_auction] if cluster_application == 'auction' else []) }}"
  vars:
    cluster_bench_argv:
      - systemd-run
      - --unit=paxos-load
      - --collect
      - --property=StandardOutput=truncate:/run/paxos-load.json
      - --property=RuntimeDirectory=paxos-load
      - --property=KillSignal=SIGINT
      - --property=TimeoutStopSec=30
      - /usr/local/bin/{{ cluster_client[0] }}
      - "{{ cluster_client[1:] }}"
      - --config={{ cluster_client_config }}
      - --output=json
      - --bench
      - --clients=4
      - --requests=1000000
      - --rate=100
      - --no-progress
      - --metrics-file=/run/paxos-load/metrics
  changed_when: false
  when: cluster_test_load_enabled | bool
  run_once: true

# Without this wait, a short operation could finish before the benchmark starts.
- name: Wait for the first reply to the test load
  ansible.builtin.wait_for:
    path: /run/paxos-load/metrics
    search_regex: bankclient_request_duration_seconds_count\S* [1-9]
    timeout: 60
    msg: The test load received no replies. Check that the cluster is available, and see `journalctl --unit=paxos-load`.
  when: cluster_test_load_enabled | bool and not ansible_check_mode
  run_once: true
