---
# The job to schedule. verify_backup.yml sets backup_is_verification.
backup_job: "{{ backup_verify_job if backup_is_verification | default(false) else backup_create_job }}"
backup_create_job:
  name: paxos-backup
  description: Backup
  arguments: ["{{ backup_dir }}", "{{ backup_retention_count }}"]
  calendar: "{{ backup_schedule }}"
backup_verify_job:
  name: paxos-backup-verify
  description: Test restore
  arguments: ["{{ backup_dir }}"]
  calendar: weekly
backup_service:
  name: "{{ backup_job.name }}"
  description: "{{ backup_job.description }} of Paxos-Twisted cluster {{ cluster_name }}"
  argv: "{{ [cluster_layout.client_dir ~ '/' ~ backup_job.name] + backup_job.arguments | map('string') }}"
  environment:
    PATH: "{{ cluster_bin }}:/usr/bin:/bin"
    PAXOS_CONFIG: "{{ cluster_client_config }}"
    METRICS_DIR: "{{ cluster_textfile_dir if cluster_machine.facts.is_root or not cluster_textfile_dir.startswith('/var/lib/prometheus/') else '' }}"
  trusted_accounts: [prometheus, node_exporter] # the usual owners of METRICS_DIR
  settings: {Type: oneshot}
backup_timer: "{{ cluster_layout.units[backup_job.name] | regex_replace('service$', 'timer') }}"
backup_can_use_cron: "{{ 'crontab' in cluster_machine.facts.commands and backup_job.calendar in ['hourly', 'daily', 'weekly', 'monthly'] }}"
