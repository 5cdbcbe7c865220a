---
backup_dir: "{{ cluster_layout.backup_dir }}"
backup_schedule: daily
backup_retention_count: 14
