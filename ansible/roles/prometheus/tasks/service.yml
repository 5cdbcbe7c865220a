---
# After an interrupted deployment, the files are current, but the old process may still listen on every interface.
- name: Detect a Prometheus that runs with outdated flags
  ansible.builtin.uri:
    url: http://127.0.0.1:{{ prometheus_port }}/api/v1/status/flags
    use_proxy: false
    timeout: 5
  register: prometheus_running
  failed_when: false
  changed_when: >-
    prometheus_running.json.data is defined
    and (prometheus_listen_address ~ ':' not in prometheus_running.json.data['web.listen-address']
         or prometheus_running.json.data['web.external-url'] != prometheus_link)
  when: prometheus_install_method != 'existing'
  notify: Restart Prometheus

- name: Apply the changes
  ansible.builtin.meta: flush_handlers

- name: Enable and start the monitoring services
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: >-
      {{ ([prometheus_unit] if prometheus_install_method != 'existing' else [])
         + ([prometheus_alertmanager_unit] if prometheus_has_alertmanager else [])
         + ([cluster_layout.units['paxos-targets']] if inventory_hostname in groups['clients'] else []) }}
    enabled: true
    state: started

- name: Remove superseded versions of the servers
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop: "{{ [prometheus_program, prometheus_alertmanager_program] | map('paxos.twisted.superseded_archives', cluster_machine.facts) | flatten }}"
