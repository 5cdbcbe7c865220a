---
# Check that no host has a cluster with the same name but another CA, or one that is too old, without changing any.
# Playbooks that change hosts import this one, unless their own preflight checks include it.
#
#   ansible-playbook paxos.twisted.check_hosts
#
# The importing playbook may set the variables of check_inventory.yml, and:
#
#   preflight_changed_hosts   The pattern of the hosts to check. The default is all of the cluster's hosts.

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml

- name: Check the hosts
  hosts: "{{ preflight_changed_hosts | default('paxosnodes:clients:monitoring') }}"
  gather_facts: false
  strategy: linear
  become: true
  tags: [always]
  tasks:
    # An importing playbook that has checked the hosts relies on the facts from before its changes.
    - name: Check that the hosts belong to this cluster
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: preflight_owner
      when: cluster_machine is not defined

    - name: Exclude hosts that could not be checked
      ansible.builtin.fail:
        msg: "{{ inventory_hostname }}: {{ cluster_machine.msg | paxos.twisted.unreachable_reason }}"
      when: cluster_machine.facts is not defined
