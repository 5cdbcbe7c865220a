---
# Bring another version to a running cluster, one node at a time, the leader last, while clients go on working. Fails if
# leadership moved more than once, or a single command of cluster_load failed. A second run restarts nothing.
#
#   ansible-playbook upgrade.yml
#   ansible-playbook upgrade.yml -e cluster_source=/somewhere/else   another version than this one; also the last one
#   ansible-playbook upgrade.yml -e upgrade_for_good=yes             use what is new in it: then there is no way back

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes, clients]

- name: Install and configure
  ansible.builtin.import_playbook: prepare.yml

- name: Restart the nodes
  ansible.builtin.import_playbook: rolling_restart.yml

- name: Remove old releases
  hosts: paxosnodes
  gather_facts: false
  become: true
  tasks:
    - name: Remove old releases
      ansible.builtin.include_role:
        name: cluster
        tasks_from: cleanup

- name: Use what is new
  hosts: "{{ 'clients[0]' if upgrade_for_good | default(false) | bool else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    - name: Begin a load
      ansible.builtin.include_role:
        name: cluster
        tasks_from: load

    - name: Go on in the new format
      ansible.builtin.command:
        argv: [/usr/local/bin/paxosctl, --config, /etc/paxos-twisted/cluster.yml, members, upgrade]
      register: upgrade_begun
      changed_when: "'nothing to do' not in upgrade_begun.stderr"

    - name: End the load and judge
      ansible.builtin.include_role:
        name: cluster
        tasks_from: judge
