---
# The entry point for `paxoscluster --inventory`, which injects its own faults.
- name: Check that the hosts belong to this cluster
  ansible.builtin.import_role:
    name: cluster
    tasks_from: preflight_owner
  become: true

- name: Prepare the hosts
  ansible.builtin.import_tasks: prepare.yml

- name: Start the agents
  ansible.builtin.import_tasks: agents.yml
