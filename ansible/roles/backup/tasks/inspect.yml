---
- name: Inspect the backup jobs
  paxos.twisted.paxos_backups:
    name: "{{ cluster_name | string }}"
    layout: "{{ cluster_layout }}"
    directory: "{{ hostvars[inventory_hostname].backup_dir | default('') }}"
    tag: "{{ backup_new_tag }}"
  register: backup_state
