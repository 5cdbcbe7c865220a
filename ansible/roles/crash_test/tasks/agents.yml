---
# An agent heals its host whenever a connection closes, and exits when it has been idle for a few minutes.
- name: Start the fault injection agents
  when: inventory_hostname in groups['paxosnodes']
  become: true
  vars:
    crash_test_agent: ["{{ crash_test_python }}", -m, paxos_twisted_lab.machines.agent, "{{ cluster_layout.run_dir }}/agent.json"]
    crash_test_service:
      name: paxos-agent
      description: Fault injection for Paxos-Twisted cluster {{ cluster_name }}
      argv: "{{ crash_test_agent }}"
      settings: {ExecStopPost: "{{ crash_test_agent | join(' ') }} heal"}
  block:
    # The token is in a private file, because every local user can read a unit and a process's arguments.
    - name: Write the agent's configuration
      paxos_files:
        files:
          - {path: "{{ cluster_layout.run_dir }}", state: directory, mode: "0700"}
          - {path: "{{ crash_test_agent[-1] }}", secret: "{{ crash_test_host_config | to_json }}", mode: "0600"}
          - "{{ crash_test_service | unit_file(cluster_machine.facts) }}"
      changed_when: false

    - name: Start the agent
      paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_layout.units['paxos-agent'] }}"
        state: restarted
      changed_when: false

    - name: Wait for the agent
      ansible.builtin.wait_for:
        host: "{{ cluster_host.address }}"
        port: "{{ crash_test_port }}"
        timeout: 30
        msg: >-
          The agent failed to start. Check that deploy.yml has installed this version, and run this on {{ inventory_hostname }}:
          {{ cluster_layout.journal | join(' ') }} --unit={{ cluster_layout.units['paxos-agent'] }}

- name: Write the agents' addresses
  ansible.builtin.copy:
    content: "{{ crash_test_machines | to_json }}"
    dest: "{{ crash_test_work_dir }}/machines.json"
    mode: "0600"
  diff: false
  become: false
  delegate_to: localhost
  run_once: true
  no_log: true
