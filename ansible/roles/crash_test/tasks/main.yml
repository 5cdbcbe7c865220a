---
- name: Run the preflight checks
  ansible.builtin.import_tasks: preflight.yml

- name: Check the hosts and the credentials
  ansible.builtin.import_tasks: credentials.yml

# Users share the report directory, so credentials go here instead. The copy of the secrets is deleted even after
# Ctrl-C, which skips the tasks under `always`.
- name: Create a private work directory
  ansible.builtin.tempfile:
    state: directory
    path: "{{ crash_test_secrets.path }}"
    prefix: paxos-failover-
  register: crash_test_temporary
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  run_once: true

- name: Run the test
  block:
    - name: Prepare the hosts
      ansible.builtin.import_tasks: prepare.yml

    - name: Start the agents
      ansible.builtin.import_tasks: agents.yml

    # Each scenario prints a warning if it cannot reach the relay.
    - name: Start the client metrics relay
      become: true
      when: inventory_hostname == crash_test_relay_host
      block:
        - name: Write the relay's unit
          paxos.twisted.paxos_files:
            files:
              - {path: "{{ cluster_layout.run_dir }}", state: directory, mode: "0700"}
              - "{{ cluster_machine.facts | paxos.twisted.owner_check_file }}"
              - "{{ crash_test_service | paxos.twisted.unit_file(cluster_machine.facts) }}"
          vars:
            crash_test_service:
              name: paxos-relay
              description: Client metrics relay for Paxos-Twisted cluster {{ cluster_name }}
              argv:
                - "{{ crash_test_python }}"
                - -m
                - paxos_twisted_lab.machines.relay
                - "{{ cluster_host.address | paxos.twisted.host_port(cluster_host.bench_port) }}"
                - "{{ crash_test_services.relay.channel }}"
                - "{{ cluster_client_certs ~ '/ca.crt' if cluster_security == 'tls' else '' }}"
              system_settings: {User: "{{ crash_test_login.uid }}", NoNewPrivileges: "yes", ProtectSystem: strict, ProtectHome: read-only}
          changed_when: false

        - name: Start the relay
          paxos.twisted.paxos_service:
            layout: "{{ cluster_layout }}"
            name: "{{ cluster_layout.units['paxos-relay'] }}"
            state: restarted
          changed_when: false
          failed_when: false

    - name: Run the scenarios
      ansible.builtin.include_tasks: scenario.yml
      loop: "{{ crash_test_selected.stdout_lines }}"
      loop_control:
        loop_var: crash_test_scenario
        extended: true

  always:
    - name: Write the report
      ansible.builtin.command:
        argv: >-
          {{ crash_test_runner + ['report', crash_test_work_dir, crash_test_report_path] + crash_test_selected.stdout_lines
             + (['--strict'] if crash_test_enforce_outage_limits | bool else []) }}
      environment: "{{ crash_test_environment }}"
      register: crash_test_report
      changed_when: true
      failed_when: false
      delegate_to: localhost
      vars:
        ansible_connection: paxos.twisted.paxos_controller
      run_once: true

    - name: Stop the agents and the relay
      paxos.twisted.paxos_service:
        layout: "{{ cluster_layout }}"
        name: ["{{ cluster_layout.units['paxos-agent'] }}", "{{ cluster_layout.units['paxos-relay'] }}"]
        state: stopped
      changed_when: false
      failed_when: false  # They exit by themselves when idle.
      ignore_unreachable: true
      become: true
      when: cluster_machine.facts is defined

    - name: Show the results
      paxos.twisted.paxos_show:
        msg: |-
          {{ crash_test_report.stdout }}
          {{ crash_test_report.stderr }}
      run_once: true

- name: Fail unless every check passed
  ansible.builtin.fail:
    msg: A check failed, or a scenario could not be run. See {{ crash_test_report_path }}/report.md
  when: crash_test_report.rc != 0
  run_once: true
