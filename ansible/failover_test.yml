---
# Inject faults into a deployed cluster under load, heal them, and check the result: no acknowledged write is lost, no
# command is applied twice, all replicas agree, and the leader changes no more often than expected. The playbook fails if
# any check does. It writes a report to reports/<run>/.
# The faults cause outages. The load stays apart from real data, except that of a custom application: unless its cluster is
# empty, that needs -e confirm_load=CLUSTER_NAME.
#
#   ansible-playbook failover_test.yml
#   ansible-playbook failover_test.yml -e crash_test_scenarios=leader-killed,power-loss

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes]

- name: Run the failover test
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  tasks:
    - name: Inject faults and check the results
      ansible.builtin.include_role:
        name: paxos.twisted.crash_test
        tasks_from: "{{ 'agents_only' if crash_test_agents_dir is defined else 'main' }}"
