---
# Gather facts, and stop on all hosts if any of them belongs to another cluster or is too old. The caller handles hosts without facts.

- name: Gather host facts
  ansible.builtin.import_tasks: facts.yml

- name: Refuse a cluster that is too old to upgrade
  ansible.builtin.fail:
    msg: |-
      A version older than 0.5.0 deployed cluster {{ cluster_name }}, and these playbooks cannot maintain it. No changes were made.
      {% for host in cluster_obsolete_hosts %}
      - {{ host }}: {{ hostvars[host].cluster_machine.facts.obsolete_dir }} has no deployment.json
      {% endfor %}
      If the cluster is someone else's, choose another cluster_name.
      Otherwise, migrate it with a backup; see `paxosctl guide operations migrate-from-040`.
  vars:
    cluster_obsolete_hosts: >-
      {{ ansible_play_hosts | map('extract', hostvars) | selectattr('cluster_machine.facts', 'defined')
         | selectattr('cluster_machine.facts.obsolete_dir') | map(attribute='inventory_hostname') }}
  when: cluster_obsolete_hosts | length > 0
  run_once: true

- name: Compare the cluster's name, its CA and the nodes' IDs with those on the hosts
  ansible.builtin.fail:
    msg: |-
      These hosts are not what the inventory says. No changes were made.
      {% for problem in cluster_problems %}
      - {{ problem }}
      {% endfor %}
      {% if 'cluster_cert_dir' in cluster_problems | join %}
      cluster_cert_dir is {{ cluster_secrets_dir }}
      {% endif %}
  vars:
    cluster_results: "{{ dict(ansible_play_hosts | zip(ansible_play_hosts | map('extract', hostvars, 'cluster_machine'))) }}"
    cluster_accepted: >-
      {{ cluster_authorities + (confirm_ca | default('') | string).split(',') + (['none'] if cluster_security == 'plaintext' else []) }}
    # destroy.yml and restore.yml use no node's data, so any node of the cluster may have written it.
    cluster_expected_ids: >-
      {{ cluster_inventory_nodes | items2dict(key_name='host', value_name='id')
         if preflight_strict | default(true) | bool and not preflight_sets_data_aside | default(false) | bool else {} }}
    cluster_problems: >-
      {{ cluster_results | paxos.twisted.ownership_problems(cluster_name | string, cluster_accepted)
         + hostvars | paxos.twisted.collect_facts(ansible_play_hosts)
           | paxos.twisted.identity_problems(cluster_name | string, cluster_expected_ids, [replace_node | default('')]) }}
  when: cluster_problems | length > 0
  run_once: true
