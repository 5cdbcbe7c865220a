---
# The job to schedule. verify_backup.yml sets backup_is_verification.
backup_verifies: "{{ backup_is_verification | default(false) }}"
backup_job: "{{ backup_verify_job if backup_verifies else backup_create_job }}"
backup_create_job:
  name: paxos-backup
  description: Backup
  arguments: ["{{ backup_dir }}", "{{ backup_retention_count }}"]
  calendar: "{{ backup_schedule }}"
  installed: "{{ backup_state.installed }}"
backup_verify_job:
  name: paxos-backup-verify
  description: Test restore
  # The weekly test follows the backup job. If the user names another directory, only this run tests that one.
  arguments: ["{{ backup_state.installed.dir | default(backup_dir) }}"]
  calendar: "{{ backup_state.verification.schedule | default('weekly') }}"
  installed: "{{ backup_state.verification }}"
backup_service:
  name: "{{ backup_job.name }}"
  description: "{{ backup_job.description }} of Paxos-Twisted cluster {{ cluster_name }}"
  argv: "{{ [cluster_layout.client_dir ~ '/' ~ backup_job.name] + backup_job.arguments | map('string') }}"
  environment:
    PATH: "{{ cluster_bin }}:/usr/bin:/bin"
    # A node that is not a client uses its own certificate.
    PAXOS_CONFIG: "{{ cluster_client_config if backup_is_client else cluster_node_config }}"
    METRICS_DIR: "{{ backup_metrics_dir }}"
    BACKUP_SCHEDULE: "{{ backup_job.calendar if not backup_uses_cron else '@' ~ backup_runs if backup_runs in backup_cron_schedules else '' }}"
    BACKUP_TAG: "{{ backup_state.installed.tag | default(backup_new_tag) }}"
  trusted_accounts: [prometheus, node_exporter] # the usual owners of METRICS_DIR
  settings: {Type: oneshot}
backup_argv: "{{ [backup_service.argv[0], backup_dir] if backup_verifies else backup_service.argv }}"
backup_metrics_dir: "{{ cluster_textfile_dir if cluster_machine.facts.is_root or not cluster_textfile_dir.startswith('/var/lib/prometheus/') else '' }}"
backup_new_tag: "{{ '' if inventory_hostname in groups.get('clients', [])[:1] else inventory_hostname | regex_replace('[^\\w.-]', '_') }}"
backup_package_dir: "{{ role_path }}/files/backup_job"
backup_timer: "{{ cluster_layout.units[backup_job.name] | regex_replace('service$', 'timer') }}"
backup_uses_cron: "{{ cluster_layout.manager == 'daemon' }}"
backup_cron_schedules: [hourly, daily, weekly, monthly]
backup_can_schedule: "{{ not backup_uses_cron or ('crontab' in cluster_machine.facts.commands and backup_job.calendar in backup_cron_schedules) }}"
# The schedule on which the job really runs. If cron cannot take the named one, an existing entry stays.
backup_runs: >-
  {{ backup_job.calendar if backup_can_schedule and backup_cron | default({}) is not failed else backup_job.installed.schedule | default('') }}
backup_is_deployed: >-
  {{ cluster_machine.facts is defined and (cluster_machine.facts.client_config or cluster_machine.facts.config) | length > 0 }}
backup_units: "{{ ['paxos-backup', 'paxos-backup-verify'] | map('extract', cluster_layout.units) }}"
backup_timers: "{{ backup_units | map('regex_replace', 'service$', 'timer') }}"
backup_restored_pattern: '(?m)^.+(?= was restored: )'
backup_is_client: "{{ cluster_machine.facts.client_config | length > 0 }}"
backup_has_load: "{{ cluster_test_load_enabled | bool and backup_is_client }}"
