---
# Stop taking and verifying backups on this host. The backups stay.

- name: Stop and disable the timers
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ backup_timers }}"
    enabled: false
    state: stopped
  when: not backup_uses_cron

- name: Remove the jobs from the crontab
  ansible.builtin.cron:
    name: "{{ cluster_layout.client_dir }}/{{ item }}"
    state: absent
  loop: [paxos-backup, paxos-backup-verify]
  when: backup_uses_cron and 'crontab' in cluster_machine.facts.commands

- name: Remove the jobs' units and metrics
  paxos.twisted.paxos_files:
    files: "{{ (backup_unit_paths + (backup_metric_paths if backup_metrics_dir else [])) | paxos.twisted.absent_files }}"
  vars:
    backup_unit_paths: "{{ [cluster_layout.unit_dir] | product(backup_units + backup_timers) | map('path_join') }}"
    backup_metric_paths: ["{{ backup_metrics_dir }}/paxos_backup.prom", "{{ backup_metrics_dir }}/paxos_backup_verify.prom"]

- name: Report the removal
  ansible.builtin.debug:
    msg: "{{ inventory_hostname }} no longer takes backups, because backup_hosts omits it. Its backups stay in {{ backup_state.directory }}."
