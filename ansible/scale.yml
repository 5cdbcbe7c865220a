---
# Change the membership to match the inventory, without downtime. New nodes copy the state as learners and then become
# voters. Nodes that are no longer in the paxosnodes group are removed, but keep their data. Leave their hosts in the clients
# group for this run, because the playbook stops nodes only on hosts in our groups. With cluster_test_load_enabled,
# the playbook fails if any client request fails. This playbook is idempotent.
#
#   ansible-playbook paxos.twisted.scale

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes]

- name: Run the preflight checks
  ansible.builtin.import_playbook: preflight.yml
  vars:
    prepare_monitoring: true
    preflight_checks_load: true

- name: Start the test load
  hosts: clients
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Start the test load
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: start_load

- name: Deploy and update the membership
  ansible.builtin.import_playbook: deploy.yml
  vars:
    scale_members: true

- name: Stop removed nodes
  hosts: clients:monitoring:!paxosnodes
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Stop and disable the node
      paxos.twisted.paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_layout.units.paxosnode }}"
        enabled: false
        state: stopped
      when: cluster_machine.facts.unit.exists and cluster_machine.facts | paxos.twisted.configured_cluster_name == cluster_name | default('lab') | string

- name: Stop the test load and verify the cluster
  hosts: clients
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Stop the test load and verify the cluster
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: stop_load

    - name: Update the controller's client configuration and summarize the deployment
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: summary
      when: not ansible_check_mode
