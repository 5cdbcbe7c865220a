---
- name: Query the Grafana API as admin
  module_defaults:
    paxos.twisted.paxos_grafana:
      account: "{{ grafana_account }}"
      password: "{{ grafana_admin_password if grafana_has_service else '' }}"
  block:
    # With anonymous access, the other endpoints treat a wrong password as a visitor's request, and succeed.
    # A rejected password is not retried, because Grafana locks the account after five failures.
    - name: Log in to Grafana
      paxos.twisted.paxos_grafana:
        url: "{{ grafana_api_url }}/admin/stats"
        status_code: [200, 401, 403]
      register: grafana_final_login

    - name: Require a working admin password
      ansible.builtin.fail:
        msg: >-
          Grafana rejects the password in {{ grafana_password_path }} for the user admin.
          {{ 'Resetting it printed: ' ~ (grafana_reset.stdout_lines + grafana_reset.stderr_lines) | select | list | last
             | default('nothing') | replace(grafana_admin_password, '***') ~ '.' if grafana_reset.stdout is defined else '' }}
          Grafana locks the account for five minutes after five failed logins. If the user was renamed, name it admin again.
          Then run deploy.yml --tags grafana, which resets the password.
      when: grafana_final_login.status != 200

    - name: Check that the data source reaches Prometheus
      paxos.twisted.paxos_grafana:
        url: "{{ grafana_api_url }}/datasources/uid/paxos-prometheus/health"
      register: grafana_datasource
      until: grafana_datasource.status in [200, 401]
      retries: 10
      delay: 2

    - name: Check that every dashboard is loaded
      paxos.twisted.paxos_grafana:
        url: "{{ grafana_api_url }}/search?type=dash-db"
      register: grafana_search
      until: grafana_search.status == 200 and grafana_dashboard_uids is subset(grafana_search.json | map(attribute='uid'))
      retries: 10
      delay: 2

- name: Find out whether Grafana admits visitors without a login
  ansible.builtin.uri:
    url: "{{ grafana_api_url }}/search?limit=1"
    use_proxy: false
    follow_redirects: none
    status_code: [200, 401, 403]
  register: grafana_visit
