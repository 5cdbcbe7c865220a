---
# The entry point for `paxoscluster --inventory`, which injects its own faults.
- name: Check the hosts and the credentials
  ansible.builtin.import_tasks: credentials.yml

- name: Prepare the hosts
  ansible.builtin.import_tasks: prepare.yml

- name: Start the agents
  ansible.builtin.import_tasks: agents.yml
