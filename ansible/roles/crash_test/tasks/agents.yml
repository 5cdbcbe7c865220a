---
# An agent accepts one connection. When it closes, the agent heals its host and exits, so a token cannot be replayed.
- name: Generate a single-use token
  ansible.builtin.set_fact:
    crash_test_token: "{{ crash_test_random_token }}"
  run_once: true
  no_log: true

- name: Start the fault injection agents
  ansible.builtin.command:
    cmd: sh
    stdin: "{{ lookup('ansible.builtin.template', 'start-service.sh.j2') }}"
  vars:
    crash_test_unit: paxos-crash-agent.service
    crash_test_secret: PAXOS_AGENT_TOKEN={{ crash_test_token }}
    crash_test_command: >-
      --service-type=notify --property=ExecStopPost={{ (crash_test_agent ~ ' heal') | quote }}
      {{ crash_test_agent }} {{ crash_test_machines.agents[paxosnode_id | string] | quote }}
  register: crash_test_started
  changed_when: false
  failed_when: false
  become: true
  no_log: true
  when: inventory_hostname in groups['paxosnodes']

- name: Report an agent that failed to start
  ansible.builtin.fail:
    msg: >-
      The agent failed to start. Check that port {{ crash_test_port }} is free and that deploy.yml has installed this version.
      {{ crash_test_started.stderr }}
  when: crash_test_started.rc | default(0) != 0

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
