---
- name: Record the Prometheus URL
  ansible.builtin.set_fact:
    prometheus_deployed:
      url: http://{{ prometheus_host | host_port(prometheus_port) }}
  vars:
    prometheus_host: "{{ cluster_host.address if prometheus_listen_address == '0.0.0.0' else prometheus_listen_address }}"

- name: Query the Prometheus API
  when: prometheus_install_method != 'existing' and not ansible_check_mode
  block:
    - name: Wait until the hosts are scraped
      ansible.builtin.import_role:
        name: cluster
        tasks_from: poll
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

    - name: Wait until Prometheus has discovered Alertmanager
      ansible.builtin.uri:
        url: http://127.0.0.1:{{ prometheus_port }}/api/v1/alertmanagers
        use_proxy: false
        return_content: true
      register: prometheus_alertmanagers
      until:
        - prometheus_alertmanagers is succeeded
        - prometheus_alertmanagers.json.data.activeAlertmanagers | length == 1
      retries: 20
      delay: 1
      when: prometheus_is_managed
