---
# The entry point for `paxoscluster --inventory`, which injects its own faults.
- name: Prepare the hosts
  ansible.builtin.import_tasks: prepare.yml

- name: Start the agents
  ansible.builtin.import_tasks: agents.yml
