---
# What is wrong with the cluster as a whole, before a node is touched. Runs on the nodes, after machines.yml.

- name: Read what the cluster runs with
  ansible.builtin.set_fact:
    cluster_found: "{{ dict(groups['paxosnodes'] | zip(groups['paxosnodes'] | map('extract', hostvars, ['cluster_machine', 'facts']))) }}"
  run_once: true

- name: Check that a backup would overwrite nothing
  ansible.builtin.assert:
    that: cluster_with_data | length == 0
    quiet: true
    fail_msg: >-
      Only a new cluster can begin with a backup, but there is data on {{ cluster_with_data | join(', ') }}. Nothing was
      touched. If it is not needed, remove it with destroy.yml.
  vars:
    cluster_with_data: "{{ cluster_found | dict2items | selectattr('value.data.has_log') | map(attribute='key') }}"
  when: paxosnode_backup | default('') | length > 0
  run_once: true

- name: Check what would change in the cluster
  ansible.builtin.fail:
    msg: |-
      The cluster cannot be changed like this. It was left as it is.
      {% for problem in cluster_problems %}
      - {{ problem }}
      {% endfor %}
  vars:
    cluster_with_data: "{{ cluster_found | dict2items | selectattr('value.data.has_log') }}"
    cluster_configs: "{{ dict(cluster_with_data | map(attribute='key') | zip(cluster_with_data | map(attribute='value.config'))) }}"
    cluster_problems: >-
      {{ lookup('ansible.builtin.template', 'cluster.yml.j2') | change_problems(cluster_configs, deploy_stop_all | default(false) | bool, cluster_anew)
         + (cluster_found | start_problems(paxosnode_first_start | default([]), cluster_ids, replace_node | default('')))
         + ([] if paxosnode_backup | default('') | length > 0 else cluster_machines | founding_problems(groups['paxosnodes'], cluster_name | string)) }}
    cluster_machines: "{{ dict(groups['all'] | zip(groups['all'] | map('extract', hostvars, ['cluster_machine', 'facts']) | map('default', none))) }}"
    cluster_ids: "{{ cluster_nodes_known | items2dict(key_name='host', value_name='id') }}"
  when: cluster_problems | length > 0
  run_once: true

- name: Check that the nodes can move at once
  when: cluster_found | moves_half(lookup('ansible.builtin.template', 'cluster.yml.j2'), cluster_anew)
  run_once: true
  block:
    - name: Ask whether the members have ever changed
      ansible.builtin.command:
        argv: [/usr/local/bin/paxosctl, --config, "{{ cluster_node_config }}", --output, json, members]
      register: cluster_members
      changed_when: false
      failed_when: false
      check_mode: false

    - name: Say that they cannot
      ansible.builtin.fail:
        msg: >-
          Half of the nodes or more get another address. That works only before the first change of members. Nothing was
          touched. Move one node at a time, or begin a new cluster with a backup.
      when: cluster_members.stdout | default('') is search('"epoch". ?[1-9]')

- name: Check that the nodes trust the same authority
  ansible.builtin.assert:
    that: cluster_others | length == 0 or deploy_stop_all | default(false) | bool
    quiet: true
    fail_msg: >-
      The nodes trust another authority than {{ cluster_authority }}, and nodes with different ones refuse each other. Nothing
      was touched. Bring back the folder that the cluster was deployed with, or say -e deploy_stop_all=yes to give the nodes
      new certificates.
  vars:
    cluster_authority: "{{ cluster_certs }}/ca.crt"
    cluster_own: "{{ lookup('ansible.builtin.file', cluster_authority) | trim | hash('sha256') if cluster_authority is exists else '' }}"
    cluster_others: "{{ cluster_found.values() | map(attribute='authority_digest') | reject('equalto', '') | unique | difference([cluster_own]) }}"
  run_once: true

# On the controller, and in check mode too. What is there and does not end soon stays as it is.
- name: Make the certificates that are missing
  ansible.builtin.command:
    argv: >-
      {{ [ansible_playbook_python, '-m', 'paxos_twisted.authority', cluster_certs, cluster_name] + cluster_hosts_named
         + (['--anew'] if cluster_renew_all | default(false) else []) }}
  vars:
    cluster_hosts_named: >-
      {{ cluster_nodes_known | map(attribute='id') | zip(cluster_nodes_known | map(attribute='address')
         | map('regex_replace', ':[0-9]+$', '') | map('trim', '[]')) | map('join', '=') }}
  environment:
    PYTHONPATH: "{{ cluster_source }}"
  register: cluster_certs_made
  changed_when: cluster_certs_made.stdout != ''
  check_mode: false
  run_once: true
  become: false
  delegate_to: localhost
  when: cluster_security == 'tls'
