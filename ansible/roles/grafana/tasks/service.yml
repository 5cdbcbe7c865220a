---
# A deployment that was killed may have written the settings without restarting the server.
- name: Check whether the running Grafana still admits visitors without a login
  ansible.builtin.uri:
    url: "{{ grafana_api_url }}/search?limit=1"
    use_proxy: false
    follow_redirects: none
  register: grafana_earlier_visit
  changed_when: grafana_earlier_visit.status == 200
  failed_when: false
  when: not grafana_anonymous | bool
  notify: Restart Grafana

- name: Apply the changes
  ansible.builtin.meta: flush_handlers

- name: Enable and start Grafana
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ grafana_unit }}"
    enabled: true
    state: started

- name: Wait until Grafana is healthy
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: poll
  vars:
    cluster_poll:
      goal: Grafana is healthy
      url: "{{ grafana_api_url }}/health"
      timeout: 180
    cluster_poll_problem: >-
      {{ cluster_response.msg if cluster_response.status | default(0) != 200 else '' }}

- name: Check whether Grafana accepts the admin password
  paxos.twisted.paxos_grafana:
    url: "{{ grafana_api_url }}/admin/stats"
    account: "{{ grafana_account }}"
    password: "{{ grafana_admin_password }}"
    status_code: [200, 401, 403]
  register: grafana_login

# Grafana reads GF_SECURITY_ADMIN_PASSWORD only when it creates its database. This command exits with 0 after most
# errors, so verify.yml checks the result.
- name: Reset the Grafana admin password
  ansible.builtin.command:
    cmd: >-
      {% if cluster_machine.facts.is_root %}runuser -u {{ grafana_account }} --{% endif %}
      {{ grafana_executable if grafana_is_standalone else grafana_home ~ '/bin/grafana' }} cli --homepath {{ grafana_home }}
      {% if not grafana_is_standalone %}--config {{ grafana_config_dir | quote }}/grafana.ini
      --configOverrides "cfg:default.paths.data=/var/lib/grafana cfg:default.paths.logs=/var/log/grafana"{% endif %}
      admin reset-admin-password --password-from-stdin
    chdir: "{{ grafana_home }}"
    stdin: "{{ grafana_admin_password }}"
  environment: "{{ grafana_standalone_environment if grafana_is_standalone else {} }}"
  register: grafana_reset
  when: grafana_login.status != 200
  changed_when: true
  no_log: true

- name: Remove superseded versions of Grafana
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop: "{{ grafana_program | paxos.twisted.superseded_archives(cluster_machine.facts) }}"
