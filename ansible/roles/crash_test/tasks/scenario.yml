---
- name: Run scenario {{ '%s (%d of %d)' | format(crash_test_scenario, ansible_loop.index, ansible_loop.length) }}
  ansible.builtin.command:
    argv: "{{ crash_test_runner + ['run', crash_test_work_dir, crash_test_report_path, crash_test_scenario] }}"
  environment: "{{ crash_test_environment }}"
  register: crash_test_result
  changed_when: true
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  run_once: true

- name: Show the result of {{ crash_test_scenario }}
  paxos.twisted.paxos_show:
    msg: "{{ crash_test_result.stdout | trim }}"
  run_once: true
