---
- name: Let it know its settings
  ansible.builtin.import_role:
    name: cluster
    tasks_from: files
  vars:
    cluster_files:
      - path: /etc/systemd/system/grafana-server.service.d
      - path: /etc/systemd/system/grafana-server.service.d/paxos.conf
        content: |
          # Written by ansible/deploy.yml.
          [Service]
          Environment=GF_SERVER_HTTP_PORT={{ grafana_port }}
          Environment=GF_AUTH_ANONYMOUS_ENABLED={{ grafana_anonymous | bool | lower }}
          Environment=GF_AUTH_ANONYMOUS_ORG_ROLE=Viewer
          Environment=GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH={{ grafana_folder }}/paxos/Paxos/overview.json
          Environment=GF_DASHBOARDS_MIN_REFRESH_INTERVAL=1s
          Environment=GF_ANALYTICS_REPORTING_ENABLED=false
          Environment=GF_ANALYTICS_CHECK_FOR_UPDATES=false
        notify: Restart Grafana
  when: grafana_has_service

- name: Restart Grafana if that has changed
  ansible.builtin.meta: flush_handlers

- name: Start Grafana, and at every boot
  ansible.builtin.systemd_service:
    name: grafana-server.service
    enabled: true
    state: started
  when: grafana_has_service
