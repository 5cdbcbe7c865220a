---
backup_folder: /var/backups/paxos-twisted
backup_calendar: daily
backup_keep: 14
