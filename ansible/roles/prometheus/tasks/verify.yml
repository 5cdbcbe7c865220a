---
- name: Record the servers' URLs
  ansible.builtin.set_fact:
    prometheus_deployed:
      url: "{{ prometheus_url }}"
      alertmanager_url: "{{ prometheus_alertmanager_url if prometheus_has_alertmanager else '' }}"
      has_webhook: "{{ prometheus_webhook | length > 0 }}"

- name: Query the Prometheus API
  when: prometheus_install_method != 'existing' and not ansible_check_mode
  block:
    - name: Wait until the hosts are scraped
      ansible.builtin.import_role:
        name: paxos.twisted.cluster
        tasks_from: poll
        public: true
      vars:
        cluster_poll:
          goal: the hosts are scraped
          url: http://127.0.0.1:{{ prometheus_port }}/api/v1/targets?state=active
          timeout: 60
        cluster_poll_problem: >-
          {{ cluster_response.msg if cluster_response.status | default(0) != 200
             else 'Prometheus has not discovered the nodes'
             if prometheus_targets | selectattr('labels.job', 'equalto', 'paxosnode') | length != groups['paxosnodes'] | length
             else prometheus_failing_targets | map(attribute='lastError') | map('default', 'a target has not been scraped yet', true) | unique | join('; ') }}

    - name: Wait until the rules are loaded and healthy
      ansible.builtin.uri:
        url: http://127.0.0.1:{{ prometheus_port }}/api/v1/rules
        use_proxy: false
        return_content: true
      register: prometheus_loaded
      until:
        - prometheus_loaded is succeeded
        - prometheus_loaded.json.data.groups | length > 0
        - prometheus_loaded.json.data.groups | map(attribute='rules') | flatten | rejectattr('health', 'equalto', 'ok') | length == 0
      retries: 20
      delay: 1

- name: Verify Alertmanager and the webhook
  ansible.builtin.import_tasks: verify_alerts.yml
