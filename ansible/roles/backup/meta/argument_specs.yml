---
argument_specs:
  main:
    short_description: Schedule backups and test restores with systemd timers
    options:
      backup_dir:
        type: path
        description: Directory that stores the backups. Prefer a mount of remote storage.
      backup_schedule:
        type: str
        description: Backup schedule, in systemd's OnCalendar format. PaxosBackupOld fires unless backups run at least daily.
      backup_retention_count:
        type: int
        description: Number of backups to retain.
      backup_fetch_dir:
        type: str
        description: Directory on the controller that receives each backup that a playbook has verified, or "" to copy none.
