---
# Set cluster_machine.facts and cluster_layout without modifying the host. If that fails, cluster_machine is the failed
# task's result.

- name: Inspect the host
  paxos.twisted.paxos_facts:
    name: "{{ cluster_name | string }}"
    address: "{{ (hostvars | paxos.twisted.cluster_hosts([inventory_hostname]))[inventory_hostname].address }}"
    # A replacement must not take over the directory of its predecessor, which a shared file system may show.
    node_id: "{{ '' if inventory_hostname == replace_node | default('') else hostvars[inventory_hostname].paxosnode_id | default('') | string }}"
    install_dir: "{{ cluster_install_dir }}"
    data_root: "{{ cluster_data_root }}"
    node_account: "{{ hostvars[inventory_hostname].paxosnode_user | default('') }}"
    user_root: "{{ cluster_user_root }}"
    trusted_accounts: "{{ cluster_trusted_accounts }}"
    programs:
      - "{{ prometheus_binary | default('') }}"
      - "{{ prometheus_alertmanager_binary | default('') }}"
      - "{{ node_exporter_binary | default('') }}"
      - "{{ grafana_binary | default('') }}"
    is_monitor: "{{ inventory_hostname in groups['monitoring'] | default([]) }}"
  register: cluster_machine
  timeout: 20 # a host may accept the connection, and then hang on its file server
  ignore_unreachable: true
  ignore_errors: true # failed_when does not cover a sudo failure

- name: Record the cluster's paths and ports
  ansible.builtin.set_fact:
    cluster_layout: "{{ cluster_machine.facts.layout | default({}) }}"
    cluster_inventory_hosts: "{{ hostvars | paxos.twisted.cluster_hosts(groups | paxos.twisted.own_hosts) }}"
