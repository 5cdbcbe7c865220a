---
- name: List our dashboards
  ansible.builtin.find:
    paths: "{{ grafana_dashboards }}"
    patterns: "*.json"
    recurse: true
  register: grafana_ours
  become: false
  delegate_to: localhost
  tags: [verify]

- name: Configure
  when: not ansible_check_mode or grafana_server.stat.exists
  block:
    # Grafana reads changed dashboards by itself.
    - name: Write the data source and the dashboards
      ansible.builtin.import_role:
        name: cluster
        tasks_from: files
      vars:
        cluster_files: "{{ (grafana_settings + grafana_names | copies(grafana_dashboards, grafana_folder ~ '/paxos')) | with_folders }}"

    - name: Look for other dashboards
      ansible.builtin.find:
        paths: "{{ grafana_folder }}/paxos"
        patterns: "*.json"
        recurse: true
      register: grafana_found

    - name: Remove dashboards that are no more
      ansible.builtin.file:
        path: "{{ grafana_folder }}/paxos/{{ item }}"
        state: absent
      loop: >-
        {{ grafana_found.files | map(attribute='path') | map('relpath', grafana_folder ~ '/paxos') | difference(grafana_names) }}
