---
# Refuse to start keeping backups in a directory that the host cleans. The backup role provides backup_dir.

- name: Inspect the backup directory
  paxos.twisted.paxos_facts:
    name: "{{ cluster_name | string }}"
    user_root: "{{ cluster_user_root }}"
    trusted_accounts: "{{ cluster_machine.facts.trusted_accounts }}"
    backup_dir: "{{ backup_dir }}"
  register: cluster_backup_host

- name: Check that the host keeps the backups
  when: cluster_backups.cleaner | length > 0 and not cluster_allow_temporary_storage | bool
  vars:
    cluster_backups: "{{ cluster_backup_host.facts.backups }}"
    cluster_problem: >-
      {{ inventory_hostname }}: the backups in {{ backup_dir }} may be lost, because {{ cluster_backups.cleaner }}.
      Set backup_dir to a permanent directory and run backup.yml, or accept the risk with cluster_allow_temporary_storage=true.
  block:
    - name: Refuse a new backup directory that the host cleans
      ansible.builtin.fail:
        msg: "{{ cluster_problem }} No changes were made."
      when: not cluster_backups.has_backups

    - name: Warn about backups in a directory that the host cleans
      ansible.builtin.debug:
        msg: "WARNING: {{ cluster_problem }} Then move the existing backups there."
