---
backup_dir: /var/backups/paxos-twisted
backup_schedule: daily
backup_retention_count: 14
