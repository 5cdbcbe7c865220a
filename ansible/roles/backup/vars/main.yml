---
# What runs by a timer: restore.yml says backup_is_trial.
backup_job: "{{ backup_trying if backup_is_trial | default(false) else backup_making }}"
backup_making:
  name: paxos-backup
  what: Backup
  arguments: "{{ backup_folder }} {{ backup_keep }}"
  calendar: "{{ backup_calendar }}"
  verdict: is good
backup_trying:
  name: paxos-backup-trial
  what: Trial of the newest backup
  arguments: "{{ backup_folder }}"
  calendar: weekly
  verdict: was restored
