---
# With cluster_load: clients that go on working until judge.yml ends them, on the first host of the play.

- name: Name an auction
  ansible.builtin.set_fact:
    cluster_auction: load-{{ now(fmt='%s') }}
  run_once: true

# To bids in an auction that does not exist there is one answer only: nothing could be judged by it.
- name: Open an auction to bid in
  ansible.builtin.command:
    argv: [/usr/local/bin/auctionclient, "--config={{ cluster_client_config }}", start, "{{ cluster_auction }}", open]
  changed_when: false
  when: cluster_load | bool and cluster_application == 'auction'
  run_once: true

- name: End the load of a playbook that has failed
  ansible.builtin.systemd_service:
    name: paxos-load.service
    state: stopped
  changed_when: false
  failed_when: false
  when: cluster_load | bool
  run_once: true

- name: Begin a load that lasts until it is stopped
  ansible.builtin.command:
    argv: "{{ cluster_bench_words | flatten + (['--auction=' ~ cluster_auction] if cluster_application == 'auction' else []) }}"
  vars:
    cluster_bench_words:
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
  when: cluster_load | bool
  run_once: true

# A short step could be over before the program has started.
- name: Wait until the load is answered
  ansible.builtin.wait_for:
    path: /run/paxos-load/metrics
    search_regex: bankclient_request_duration_seconds_count\S* [1-9]
    timeout: 60
    msg: The load gets no answer. Does the cluster serve? See `journalctl --unit=paxos-load`.
  when: cluster_load | bool and not ansible_check_mode
  run_once: true
