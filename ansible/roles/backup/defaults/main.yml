---
backup_dir: "{{ cluster_layout.backup_dir }}"
backup_schedule: daily
backup_retention_count: 14
backup_fetch_dir: "{{ cluster_repository }}/backups/{{ inventory_dir | basename }}-{{ cluster_name }}"
