---
# Upgrade the nodes one at a time, leader last, without downtime. The playbook fails if the leader changes more than once or,
# with cluster_test_load_enabled, if any client request fails. Nodes that are up to date are not restarted.
# If no node is ready, for example because a command stops them, all are restarted at once with the new release.
#
#   ansible-playbook paxos.twisted.upgrade
#   ansible-playbook paxos.twisted.upgrade -e cluster_source=/somewhere/else   deploy another source tree, such as the previous version
#   ansible-playbook paxos.twisted.upgrade -e upgrade_finalize=yes             activate the new format and application versions permanently

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes, clients]

# An operator who names a source on the command line asks for it, even if it is older. A source that the inventory names
# may just be out of date.
- name: Recognize a rollback
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  tags: [always]
  tasks:
    - name: Find out which sources the command line names
      ansible.builtin.set_fact:
        upgrade_named_sources: >-
          {{ (['cluster_source'] if cluster_source else []) + (['cluster_application_source'] if cluster_application_source else []) }}
      vars: # Only -e overrides a task's variables.
        cluster_source: ""
        cluster_application_source: ""
      run_once: true

- name: Install and configure
  ansible.builtin.import_playbook: prepare.yml
  vars:
    prepare_may_restart_unavailable: true
    preflight_checks_load: true

- name: Restart the nodes
  ansible.builtin.import_playbook: rolling_restart.yml

- name: Remove old releases
  hosts: paxosnodes:clients
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Remove old releases
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: cleanup
      when: cluster_release is defined

- name: Finalize the upgrade
  hosts: "{{ 'clients[0]' if upgrade_finalize | default(false) | bool else '!all' }}"
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Start the test load
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: start_load

    - name: Switch the cluster to the new format and application versions
      ansible.builtin.command:
        cmd: "{{ cluster_layout.install_dir }}/current/bin/paxosctl --config {{ cluster_layout.client_dir }}/cluster.yml --output json upgrade finalize"
      register: upgrade_started
      changed_when: upgrade_started.rc != 0 or (upgrade_started.stdout | from_json).changed

    - name: Stop the test load and verify the cluster
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: stop_load
