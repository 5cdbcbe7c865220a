---
- name: Enable and start Grafana
  ansible.builtin.systemd_service:
    name: grafana-server.service
    enabled: true
    state: started

- name: Wait for Grafana to become healthy
  ansible.builtin.uri:
    url: "{{ grafana_api_url }}/health"
    use_proxy: false
  register: grafana_health
  until: grafana_health is succeeded
  retries: 90
  delay: 2

- name: Check whether Grafana accepts the admin password
  ansible.builtin.uri:
    url: "{{ grafana_api_url }}/admin/stats"
    url_username: admin
    url_password: "{{ grafana_admin_password }}"
    force_basic_auth: true
    use_proxy: false
    status_code: [200, 401, 403]
  register: grafana_login

# Grafana reads GF_SECURITY_ADMIN_PASSWORD only when it creates its database. An older database may still have admin/admin.
- name: Reset the Grafana admin password
  ansible.builtin.command:
    cmd: >-
      runuser -u grafana -- /usr/share/grafana/bin/grafana cli
      --homepath /usr/share/grafana --config {{ grafana_config_dir | quote }}/grafana.ini
      --configOverrides "cfg:default.paths.data=/var/lib/grafana cfg:default.paths.logs=/var/log/grafana"
      admin reset-admin-password --password-from-stdin
    chdir: /usr/share/grafana
    stdin: "{{ grafana_admin_password }}"
  when: grafana_login.status != 200
  changed_when: true
  no_log: true
