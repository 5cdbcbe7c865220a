---
bankclient_user: "{{ ansible_user | default('root') }}"
bankclient_metrics_port: "{{ cluster_host.bench_port }}"
