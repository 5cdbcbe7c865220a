---
# These tasks never restart a node, so they can run on all nodes in parallel. See also start.yml and restart.yml.
- name: Create the service account
  ansible.builtin.user:
    name: "{{ paxosnode_user }}"
    system: true
    shell: /usr/sbin/nologin
    home: "{{ cluster_layout.state_dir }}"
    create_home: false
  when: cluster_machine.facts.is_root and cluster_machine.facts.node_login != [cluster_layout.state_dir, '/usr/sbin/nologin']

- name: Run node preflight checks
  ansible.builtin.include_tasks:
    file: preflight.yml
    apply:
      tags: [clients, nodes]
  when: paxosnode_keeps_data and cluster_machine.facts.unit.release != cluster_home
  tags: [clients] # must run before the release's command-line tools are activated

- name: Write the node's systemd unit, configuration and certificates
  paxos.twisted.paxos_files:
    files: "{{ paxosnode_directories + paxosnode_certificate_files + paxosnode_files }}"
  vars:
    paxosnode_directories:
      - {path: "{{ cluster_layout.node_dir }}", state: directory, group: "{{ paxosnode_user }}", mode: "0750"}
      - {path: "{{ cluster_node_certs }}", state: directory, group: "{{ paxosnode_user }}", mode: "0750"}
      - {path: "{{ cluster_layout.state_dir }}", state: directory, owner: "{{ paxosnode_user }}", group: "{{ paxosnode_user }}", mode: "0750"}
    paxosnode_files:
      - "{{ cluster_machine.facts | paxos.twisted.owner_check_file }}"
      - "{{ cluster_layout.node_dir | paxos.twisted.deployment_record(cluster_host.base_port) }}"
      - path: "{{ cluster_node_config }}"
        content: "{{ cluster_config_content }}"
        group: "{{ paxosnode_user }}"
        mode: "0640"
        validate: "{{ cluster_home }}/bin/paxosctl config check %s --as {{ cluster_node_config }}"
      - path: "{{ cluster_layout.unit_dir }}/{{ cluster_unit }}"
        content: "{{ lookup('ansible.builtin.template', 'paxosnode.service.j2') }}"
        validate: "{{ 'systemd-analyze verify %s' if cluster_machine.facts.is_root else '' }}"

- name: Try the restore before any data is set aside
  ansible.builtin.include_tasks: restore_trial.yml
  when: cluster_is_restoring and (restore_backup.replaced_hosts + restore_backup.stranded_hosts) | length > 0 and not ansible_check_mode
