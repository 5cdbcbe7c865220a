---
# The job to schedule. restore.yml sets backup_is_trial.
backup_job: "{{ backup_verify_job if backup_is_trial | default(false) else backup_create_job }}"
backup_create_job:
  name: paxos-backup
  description: Backup
  arguments: "{{ backup_folder }} {{ backup_keep }}"
  calendar: "{{ backup_calendar }}"
  success_pattern: is good
backup_verify_job:
  name: paxos-backup-trial
  description: Test restore
  arguments: "{{ backup_folder }}"
  calendar: weekly
  success_pattern: was restored
