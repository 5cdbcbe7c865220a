---
argument_specs:
  main:
    short_description: Schedule backups and test restores with systemd timers
    options:
      backup_dir:
        type: path
        description: Directory that stores the backups. Prefer a mount of remote storage. The default is the installed one.
      backup_schedule:
        type: str
        description: Backup schedule, in systemd's OnCalendar format. The default is the installed one, or daily.
      backup_retention_count:
        type: int
        description: Number of intact backups that each host retains. The default is the installed one, or 14.
      backup_hosts:
        type: list
        elements: str
        description: Clients or nodes that take backups. Any others stop doing so. By default, backup.yml chooses two.
      backup_fetch_dir:
        type: str
        description: Directory on the controller that receives each backup that a playbook has verified, or "" to copy none.
