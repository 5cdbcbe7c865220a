---
# Stop the old cluster and set its data aside. Run this on all hosts together, because a former node may still be running.

- name: Save the memory of nodes that have lost their files
  when: inventory_hostname in restore_backup.stranded_hosts[:1]
  vars:
    paxosnode_memory_file: "{{ cluster_layout.state_dir }}/memory-until-{{ paxosnode_timestamp }}.backup"
  block:
    - name: Back up the nodes' memory
      ansible.builtin.command:
        argv: >-
          {{ paxosnode_as_user
             + [cluster_home ~ '/bin/paxosctl', '--config', cluster_node_config, '--output=json', 'backup', '--stale', paxosnode_memory_file] }}
      register: paxosnode_saved_memory
      changed_when: true
      failed_when: false

    - name: Check that the memory is saved
      ansible.builtin.fail:
        msg: >-
          The memory of {{ restore_backup.stranded_hosts | join(', ') }} may be the last copy of the newest data, and saving it failed:
          {{ paxosnode_saved_memory.stderr }}. No node was stopped. If you do not need that data, stop these nodes and run this playbook again.
      when: paxosnode_saved_memory.rc | default(0) != 0

# A reboot must not start a node before all of them have the backup. start.yml enables them again.
- name: Stop and disable the node
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ cluster_unit }}"
    enabled: false
    state: stopped
  when: cluster_machine.facts.unit.exists

- name: Set the old data aside
  ansible.builtin.import_tasks: set_aside.yml
  when: inventory_hostname in restore_backup.replaced_hosts
