---
# The job to schedule. restore.yml sets backup_is_verification.
backup_job: "{{ backup_verify_job if backup_is_verification | default(false) else backup_create_job }}"
backup_create_job:
  name: paxos-backup
  description: Backup
  arguments: "{{ backup_dir }} {{ backup_retention_count }}"
  calendar: "{{ backup_schedule }}"
backup_verify_job:
  name: paxos-backup-verify
  description: Test restore
  arguments: "{{ backup_dir }}"
  calendar: weekly
