---
- name: Check that the hosts belong to this cluster
  ansible.builtin.import_tasks: preflight_owner.yml

- name: Decide which hosts to leave out
  ansible.builtin.set_fact:
    cluster_plan: "{{ hostvars | paxos.twisted.plan_deployment(groups, preflight_may_be_partial | default(false)) }}"
  run_once: true

- name: Run host preflight checks
  ansible.builtin.fail:
    msg: |-
      Host preflight checks failed. No changes were made.
      {% for problem in cluster_problems %}
      - {{ problem }}
      {% endfor %}
  vars:
    # If the playbook stops anyway, it reports the problems of every reachable host.
    cluster_checked: >-
      {{ ansible_play_hosts_all | map('extract', hostvars) | rejectattr('cluster_machine.unreachable', 'defined') | map(attribute='inventory_hostname')
         | reject('in', [] if cluster_plan.problems else cluster_plan.skipped) }}
    cluster_results: "{{ dict(cluster_checked | zip(cluster_checked | map('extract', hostvars, 'cluster_machine'))) }}"
    cluster_problems: >-
      {{ cluster_plan.problems
         + cluster_results | paxos.twisted.machine_problems(cluster_inventory_hosts, groups,
                                              cluster_allow_network_storage | bool, cluster_allow_temporary_storage | bool,
                                              starts_nodes=cluster_starts_nodes) }}
    cluster_starts_nodes: >-
      {{ preflight_starts_nodes | default(true) and 'nodes' not in ansible_skip_tags and ansible_run_tags | intersect(['all', 'nodes']) | length > 0 }}
  when: cluster_problems | length > 0
  run_once: true

- name: Warn about data in a directory that the host cleans
  ansible.builtin.debug:
    msg: "{{ cluster_storage_warning }}"
  when: cluster_storage_warning | length > 0
  run_once: true

- name: Name the hosts that are left out
  paxos.twisted.paxos_show:
    msg: |-
      {% for host, reason in cluster_plan.skipped.items() %}
      {{ host }} {{ reason }}
      {% endfor %}
      {% if 2 * cluster_skipped_ids | length >= groups['paxosnodes'] | length %}
      The other nodes are not a majority. They can become ready only if some of these nodes are running.
      {% endif %}
  when: cluster_plan.is_partial
  run_once: true

- name: Select the other hosts for the remaining plays
  ansible.builtin.group_by:
    key: paxos_available
  changed_when: false
  when: inventory_hostname not in cluster_plan.skipped
