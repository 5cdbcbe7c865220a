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
    - name: Write the agent's configuration
      paxos.twisted.paxos_files:
        files:
          - {path: "{{ cluster_layout.run_dir }}", state: directory, mode: "0700"}
          - {path: "{{ crash_test_agent[-1] }}", content: "{{ crash_test_host_config | to_json }}", mode: "0600"}
          - "{{ cluster_machine.facts | paxos.twisted.owner_check_file }}"
          - "{{ crash_test_service | paxos.twisted.unit_file(cluster_machine.facts) }}"
      changed_when: false

    - name: Start the agent
      paxos.twisted.paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_layout.units['paxos-agent'] }}"
        state: restarted
      changed_when: false

- name: Write the agents' SSH commands
  ansible.builtin.copy:
    content: "{{ crash_test_machines | to_json }}"
    dest: "{{ crash_test_work_dir }}/machines.json"
    mode: "0600"
  diff: false
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  run_once: true
