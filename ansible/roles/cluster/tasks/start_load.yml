---
# If cluster_test_load_enabled is set, run a benchmark on the play's first host until stop_load.yml stops it.

- name: Prepare the test load
  when: cluster_test_load_enabled | bool and not ansible_check_mode
  block:
    - name: Check the test load
      ansible.builtin.import_tasks: check_load.yml

    - name: List the options of the installed client
      ansible.builtin.command:
        argv: "{{ [cluster_bin ~ '/' ~ cluster_client[0]] + cluster_client[1:] + ['--help'] }}"
      register: cluster_client_help
      changed_when: false
      run_once: true

    # Up to 0.6.0, the benchmarks of the applications with their own clients change real data. Hosts have such a client
    # before an upgrade and after a rollback, which should not have to wait for a confirmation.
    - name: Decide whether to run the test load
      ansible.builtin.set_fact:
        cluster_load_is_skipped: >-
          {{ '--real-data' not in cluster_client_help.stdout and cluster_client[0] != 'paxosclient'
             and confirm_load | default('') | string != cluster_name | string }}
        cluster_load_options: "{{ ['--real-data'] if '--real-data' in cluster_client_help.stdout and cluster_client[0] == 'paxosclient' else [] }}"
        cluster_load_metrics: "{{ cluster_layout.run_dir }}/load-{{ now(fmt='%s') }}.prom"
      run_once: true

- name: Start the test load
  when: cluster_test_load_enabled | bool and not ansible_check_mode and not cluster_load_is_skipped
  run_once: true
  block:
    - name: Write the test load's unit
      paxos.twisted.paxos_files:
        files:
          - {path: "{{ cluster_layout.run_dir }}", state: directory, mode: "0700"}
          - {path: "{{ cluster_layout.run_dir }}/load.json", state: absent}
          - "{{ cluster_machine.facts | paxos.twisted.owner_check_file }}"
          - "{{ cluster_load_service | paxos.twisted.unit_file(cluster_machine.facts) }}"
        prune: ["{{ cluster_layout.run_dir }}/load-*.prom"]
      vars:
        cluster_load_service:
          name: paxos-load
          description: Test load for Paxos-Twisted cluster {{ cluster_name }}
          argv: "{{ cluster_bench_argv | flatten + cluster_load_options }}"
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
          - --metrics-file={{ cluster_load_metrics }}
      changed_when: false

    # This also replaces any load that a failed run has left behind.
    - name: Start the test load's service
      paxos.twisted.paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_layout.units['paxos-load'] }}"
        state: restarted
      changed_when: false

    # Without this wait, a short operation could finish before the benchmark starts.
    - name: Wait for the first reply to the test load
      ansible.builtin.wait_for:
        path: "{{ cluster_load_metrics }}"
        search_regex: bankclient_request_duration_seconds_count\S* [1-9]
        timeout: 20
        msg: >-
          The test load received no replies. Check that the cluster is available, and run this on {{ inventory_hostname }}:
          {{ cluster_layout.journal | join(' ') }} --unit={{ cluster_layout.units['paxos-load'] }}
