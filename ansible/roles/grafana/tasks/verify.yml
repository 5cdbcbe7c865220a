---
- name: Verify
  when:
    - grafana_has_service
    - not ansible_check_mode
  block:
    - name: Wait until Grafana answers
      ansible.builtin.uri:
        url: http://127.0.0.1:{{ grafana_port }}/api/health
      register: grafana_health
      until: grafana_health is succeeded
      retries: 60
      delay: 1

    - name: Check that it has our dashboards
      ansible.builtin.uri:
        url: http://127.0.0.1:{{ grafana_port }}/api/search?type=dash-db
        return_content: true
      register: grafana_search
      until: grafana_search.json | default([]) | length >= grafana_names | length
      retries: 30
      delay: 1
      when: grafana_anonymous | bool
