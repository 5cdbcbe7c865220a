---
# backup_unnamed has the settings that are installed on the host, or those of another host's job. See tasks/main.yml.
backup_dir: "{{ backup_unnamed.dir | default(cluster_layout.backup_dir) }}"
backup_schedule: "{{ backup_unnamed.schedule | default('daily') }}"
backup_retention_count: "{{ backup_unnamed.retention_count | default(14) }}"
backup_hosts: []
backup_fetch_dir: "{{ cluster_deployment.backups }}"
