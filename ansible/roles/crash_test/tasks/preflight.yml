---
- name: List the selected scenarios
  ansible.builtin.command:
    argv: "{{ crash_test_runner + ['list', crash_test_scenarios] }}"
  register: crash_test_selected
  changed_when: false
  failed_when: false
  check_mode: false
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  run_once: true

- name: Validate the options
  ansible.builtin.fail:
    msg: >-
      {% if crash_test_selected.rc != 0 %}{{ crash_test_selected.stdout or
         'Cannot run the test with ' ~ ansible_playbook_python ~ ' (' ~ crash_test_selected.stderr_lines[-1:] | join
         ~ '). Install paxos-twisted[ansible] there; in a clone, run `make setup`.' }}{% else %}The failover test injects
      real faults into every node, so it supports neither --check nor a --limit that excludes a node.{% endif %}
  when: crash_test_selected.rc != 0 or ansible_check_mode or groups['paxosnodes'] is not subset(ansible_play_hosts)
  run_once: true

# The test's clients and checker run on the controller.
- name: Package the custom application
  ansible.builtin.import_role:
    name: paxos.twisted.cluster
    tasks_from: application
    public: true

- name: Check that the controller can generate operations for the custom application
  ansible.builtin.command:
    argv: "{{ crash_test_runner + ['check', cluster_application] }}"
  environment: "{{ crash_test_environment }}"
  changed_when: false
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  run_once: true
  when: cluster_client[0] == 'paxosclient'
