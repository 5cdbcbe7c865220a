---
argument_specs:
  main:
    short_description: A timer that backs the cluster up, or one that tries the newest backup.
    options:
      backup_folder:
        type: path
        description: Where the backups are written. Better on another machine, mounted here.
      backup_calendar:
        type: str
        description: When, as OnCalendar= of a systemd timer. At least once a day, else PaxosBackupOld fires.
      backup_keep:
        type: int
        description: How many backups are kept.
