---
- name: Record the Prometheus URL
  ansible.builtin.set_fact:
    prometheus_url: http://{{ prometheus_host | host_port(prometheus_port) }}
  vars:
    prometheus_host: "{{ ansible_host | default(inventory_hostname) if prometheus_listen_address == '0.0.0.0' else prometheus_listen_address }}"

- name: Query the Prometheus API
  when: prometheus_install_method != 'existing' and not ansible_check_mode
  block:
    - name: Wait until all nodes are scraped
      ansible.builtin.uri:
        url: http://127.0.0.1:{{ prometheus_port }}/api/v1/targets?state=active
        use_proxy: false
        return_content: true
      register: prometheus_targets
      until:
        - prometheus_targets is succeeded
        - prometheus_required_targets | selectattr('labels.job', 'equalto', 'paxosnode') | length == groups['paxosnodes'] | length
        - prometheus_required_targets | rejectattr('health', 'equalto', 'up') | length == 0
      vars:
        # Benchmarks and extra jobs may be down without failing the deployment.
        prometheus_required_targets: "{{ prometheus_targets.json.data.activeTargets | selectattr('labels.job', 'in', ['paxosnode', 'machine']) }}"
      retries: 40
      delay: 1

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
