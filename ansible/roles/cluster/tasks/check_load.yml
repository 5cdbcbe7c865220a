---
# Refuse to send test load that could change real data, without changing any host. The load of a built-in application stays
# in a reserved part of the state. That of a custom one needs an empty cluster, or confirm_load.
#
# The check runs once per playbook, because afterward the cluster holds the test's own data.

- name: Check that the test load cannot change real data
  when:
    - cluster_application not in ['bank', 'kv', 'chat', 'auction', 'etcd']
    - confirm_load | default('') | string != cluster_name | string
    - cluster_was_empty is not defined
  block:
    # Each host tries, because some may be new or about to be replaced. They may still run the previous release, so the
    # program comes from this checkout.
    - name: Ask the nodes whether the cluster is empty
      ansible.builtin.command:
        argv: ["{{ cluster_bin }}/python", -I, "-", "{{ cluster_client_config if cluster_machine.facts.client_config else cluster_node_config }}"]
        stdin: "{{ lookup('ansible.builtin.file', cluster_project_dir ~ '/paxos_twisted/admin/occupancy.py') }}"
      register: cluster_occupancy
      changed_when: false
      failed_when: false
      check_mode: false
      when: cluster_machine.facts is defined

    - name: Require an empty cluster or a confirmation
      ansible.builtin.fail:
        msg: >-
          The test load calls the methods of {{ cluster_application }} with random arguments, which can change any data, and
          {{ cluster_findings | first | default('no host can check whether the cluster is empty') }}. No changes were made.
          To send the load anyway, pass -e confirm_load={{ cluster_name }}{{ ' (or --real-data to paxoscluster)' if crash_test_agents_dir is defined else '' }}.
      vars:
        cluster_answers: "{{ ansible_play_hosts | map('extract', hostvars, 'cluster_occupancy') | selectattr('rc', 'defined') }}"
        cluster_findings: "{{ cluster_answers | map(attribute='stdout', default='') | select | sort(reverse=true) }}"
      when: 0 not in cluster_answers | map(attribute='rc') or cluster_findings | select('search', 'holds data$') | length > 0
      run_once: true

    - name: Record that the cluster was empty
      ansible.builtin.set_fact:
        cluster_was_empty: true
      run_once: true
