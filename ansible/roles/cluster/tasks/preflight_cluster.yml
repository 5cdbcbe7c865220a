---
# Run cluster-wide checks before any node is modified. Run this on the nodes, after preflight_hosts.yml.

- name: Combine the facts of the nodes
  ansible.builtin.set_fact:
    cluster_found: "{{ dict(ansible_play_hosts | zip(ansible_play_hosts | map('extract', hostvars, ['cluster_machine', 'facts']))) }}"
  run_once: true

# Only restore.yml checks a backup, and asks before it replaces data.
- name: Refuse a backup outside of restore.yml
  ansible.builtin.fail:
    msg: >-
      paxosnode_restore_from is set, but only restore.yml restores a backup. No changes were made. Remove the variable, or run:
      {{ 'restore.yml' | paxos.twisted.playbook_command(ansible_inventory_sources) }} -e paxosnode_restore_from={{ paxosnode_restore_from | quote }}
  when: paxosnode_restore_from | default('') | length > 0 and not cluster_is_restoring
  run_once: true

- name: Reject unsafe cluster changes
  ansible.builtin.fail:
    msg: |-
      The requested cluster change is unsafe. No changes were made.
      {% for problem in cluster_problems %}
      - {{ problem }}
      {% endfor %}
  vars:
    cluster_with_data: "{{ cluster_found | dict2items | selectattr('value.data.has_log') }}"
    cluster_configs: "{{ dict(cluster_with_data | map(attribute='key') | zip(cluster_with_data | map(attribute='value.config'))) }}"
    cluster_problems: >-
      {{ cluster_config_content
         | paxos.twisted.change_problems(cluster_configs, cluster_is_restoring or deploy_stop_all | default(false) | bool, cluster_new_ids)
         + ([] if cluster_is_restoring
            else cluster_found
               | paxos.twisted.start_problems(paxosnode_init_hosts | default([]), cluster_ids, replace_node | default(''), ansible_inventory_sources)
                 + cluster_machines
                    | paxos.twisted.bootstrap_problems(ansible_play_hosts, cluster_name | string, cluster_deployment_record, ansible_inventory_sources)) }}
    cluster_ids: "{{ cluster_inventory_nodes | items2dict(key_name='host', value_name='id') }}"
  when: cluster_problems | length > 0
  run_once: true

- name: Reject a membership change in a partial deployment
  ansible.builtin.fail:
    msg: >-
      The inventory's nodes differ from the deployed ones. A membership change needs all hosts, but
      {{ cluster_plan.skipped.items() | map('join', ' ') | join('; ') }}. No changes were made.
  when: cluster_plan.is_partial and cluster_found | paxos.twisted.changes_members(cluster_config_content)
  run_once: true

- name: Check that the nodes trust the controller's CA
  ansible.builtin.assert:
    that: cluster_others | length == 0 or cluster_is_restoring or deploy_stop_all | default(false) | bool
    quiet: true
    fail_msg: >-
      The nodes trust a different CA than {{ cluster_authority }}, and nodes with different CAs reject each other. No changes
      were made. Restore the certificate directory that the cluster was deployed with, or pass -e deploy_stop_all=yes to
      replace all certificates.
  vars:
    cluster_others: "{{ cluster_found.values() | map(attribute='authorities') | select | reject('equalto', cluster_authorities) }}"
  run_once: true
