---
- name: Query the Grafana API as admin
  module_defaults:
    paxos_grafana:
      account: "{{ grafana_account }}"
      password: "{{ grafana_admin_password if grafana_has_service else '' }}"
  block:
    # A rejected password is not retried, because Grafana locks the account after five failures.
    - name: Check that the data source reaches Prometheus
      paxos_grafana:
        url: "{{ grafana_api_url }}/datasources/uid/paxos-prometheus/health"
      register: grafana_datasource
      until: grafana_datasource.status in [200, 401]
      retries: 10
      delay: 2

    - name: Check that every dashboard is loaded
      paxos_grafana:
        url: "{{ grafana_api_url }}/search?type=dash-db"
      register: grafana_search
      until: grafana_search.status == 200 and grafana_dashboard_uids is subset(grafana_search.json | map(attribute='uid'))
      retries: 10
      delay: 2
