---
# Set backup_found to the host's newest intact backup, without changing the host. This needs neither a job, a release nor a
# running cluster. The filter newest_backup compares the results of several hosts.

- name: Look for the newest backup
  paxos.twisted.paxos_backups:
    name: "{{ cluster_name | string }}"
    layout: "{{ cluster_layout }}"
    directory: "{{ hostvars[inventory_hostname].backup_dir | default('') }}"
    find: true
  register: backup_search

- name: Record the newest backup
  ansible.builtin.set_fact:
    backup_found:
      host: "{{ inventory_hostname }}"
      directory: "{{ backup_search.directory }}"
      newest: "{{ backup_search.newest }}"
      damaged: "{{ backup_search.damaged }}"
