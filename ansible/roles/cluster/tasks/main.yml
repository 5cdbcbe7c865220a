---
# Other roles depend on this one for its variables, which need the host's facts. See README.md for the other entry points.
- name: Gather host facts
  ansible.builtin.include_tasks: facts.yml
  when: cluster_machine is not defined
