---
# Deploy a cluster and its monitoring. This playbook is idempotent, and leaves out hosts that are down. See docs/operations.md.
#
#   ansible-playbook deploy.yml                       deploy to inventories/lab
#   ansible-playbook deploy.yml --check --diff        preview the changes
#   ansible-playbook deploy.yml --limit node2         deploy to some hosts of an existing cluster
#   ansible-playbook deploy.yml --tags monitoring     deploy only the monitoring; other tags: grafana, nodes, clients
#   ansible-playbook deploy.yml --tags verify         verify the deployment without changing any host
#   ansible-playbook deploy.yml -e deploy_stop_all=yes   stop all nodes to change a cluster-wide setting
#   ansible-playbook deploy.yml -e ansible_become=false  deploy without root; better set in the inventory
#
# A host that is down may hold the only copy of the data, or a newer membership. A deployment without it therefore
# creates no data directory and changes no membership. It still succeeds, because a lab rarely has all of its hosts up.

- name: Install and configure
  ansible.builtin.import_playbook: prepare.yml
  vars:
    prepare_monitoring: true
    preflight_may_create: "{{ scale_members is not defined }}"
    preflight_may_be_partial: >-
      {{ not (scale_members is defined or restore_backup is defined or deploy_stop_all | default(false) | bool
              or (ansible_run_tags | list == ['verify'] and ansible_limit is not defined)) }}

- name: Restart nodes whose release or configuration changed, one at a time
  hosts: paxosnodes:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  serial: 1
  max_fail_percentage: 0
  tags: [nodes]
  tasks:
    - name: Restart the node
      ansible.builtin.include_role:
        name: paxos.twisted.paxosnode
        tasks_from: restart
      when: paxosnode_is_outdated

- name: Verify the nodes
  hosts: paxosnodes:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  tags: [nodes, verify]
  tasks:
    - name: Verify the node
      ansible.builtin.include_role:
        name: paxos.twisted.paxosnode
        tasks_from: verify
      when: not ansible_check_mode or cluster_machine.facts.unit.exists

    - name: Remove old releases
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: cleanup
      when: cluster_release is defined and paxosnode_deferral.msg is not defined # that node still runs an old one

- name: Configure the clients
  hosts: clients:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  tags: [clients]
  roles:
    - role: paxos.twisted.bankclient
  tasks:
    - name: Remove old releases
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: cleanup
      when: cluster_release is defined and 'paxosnodes' not in group_names

- name: Deploy node_exporter
  hosts: paxos_available
  gather_facts: false
  strategy: linear
  become: true
  force_handlers: true
  tags: [monitoring]
  roles:
    - role: paxos.twisted.node_exporter

- name: Deploy Prometheus, Alertmanager and Grafana
  hosts: monitoring:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  force_handlers: true
  tags: [monitoring]
  roles:
    - role: paxos.twisted.prometheus
    - role: paxos.twisted.grafana
      tags: [grafana]

- name: Verify the cluster
  hosts: clients:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  tags: [verify]
  tasks:
    # scale.yml runs this check itself, after it stops the test load.
    - name: Verify that the replicas are consistent
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: verify
      when: scale_members is not defined and not ansible_check_mode

    - name: Summarize the deployment
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: summary
      when: cluster_compared.stdout is defined
