---
- name: List the dashboards on the controller
  ansible.builtin.find:
    paths: "{{ grafana_dashboards }}"
    patterns: "*.json"
    recurse: true
  register: grafana_source_dashboards
  failed_when: grafana_source_dashboards.matched == 0
  become: false
  delegate_to: localhost
  tags: [verify]

# The symbolic mode leaves the permissions of an existing server's directories as they are.
- name: Create the provisioning directories
  ansible.builtin.file:
    path: "{{ item }}"
    state: directory
    mode: "{{ 'u+rx' if grafana_state.foreign_installation else '0755' }}"
  loop: "{{ grafana_provisioning_files.values() | map('dirname') }}"

# Grafana polls this directory, so changed dashboards need no restart.
- name: Copy the dashboards
  ansible.builtin.copy:
    src: "{{ grafana_dashboards }}/{{ item }}"
    dest: "{{ [grafana_config_dir, 'paxos', item] | path_join | dirname }}/"
    owner: root
    group: root
    mode: "0644"
    directory_mode: "0755"
  loop: "{{ grafana_dashboard_names }}"

- name: Write the provisioning files
  ansible.builtin.template:
    src: "{{ item }}.yml.j2"
    dest: "{{ grafana_provisioning_files[item] }}"
    owner: root
    group: root
    mode: "0644"
  loop: "{{ grafana_provisioning_files | list }}"
  notify: Restart Grafana

- name: List the deployed dashboards
  ansible.builtin.find:
    paths: "{{ grafana_config_dir }}/paxos"
    patterns: "*.json"
    recurse: true
  register: grafana_deployed_dashboards

- name: Remove obsolete dashboards
  ansible.builtin.file:
    path: "{{ grafana_config_dir }}/paxos/{{ item }}"
    state: absent
  loop: >-
    {{ grafana_deployed_dashboards.files | map(attribute='path') | map('relpath', grafana_config_dir ~ '/paxos')
       | difference(grafana_dashboard_names) }}
