---
bankclient_user: "{{ ansible_user | default('root') }}"
bankclient_metrics_port: 7299
