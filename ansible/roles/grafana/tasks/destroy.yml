---
# destroy.yml removes a standalone server together with the cluster's other units and directories.
- name: Skip a server that cannot be this cluster's
  ansible.builtin.meta: end_role
  when: >-
    grafana_config_dir is match(cluster_layout.monitoring_dir | regex_escape)
    or (grafana_config_dir == '/etc/grafana' and grafana_owner | length > 0)

- name: Inspect the host
  ansible.builtin.import_tasks: inspect.yml

- name: Remove the provisioning files and dashboards
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop: "{{ grafana_provisioning_files.values() | list + [grafana_config_dir ~ '/paxos'] }}"
  when: grafana_state.foreign_files | length == 0

- name: Finish the changes to an existing Grafana server
  ansible.builtin.import_tasks: existing.yml
  when: grafana_install_method == 'existing'

- name: Stop and disable the Grafana that this role installed
  ansible.builtin.systemd_service:
    name: grafana-server.service
    enabled: false
    state: stopped
  when: grafana_may_install and grafana_state.managed and grafana_state.installed

# The settings stay as long as the package does: they keep a manual start safe, and let the next deployment recognize the server.
- name: Uninstall the Grafana that this role installed
  when: grafana_may_install and grafana_state.managed and destroy_packages | default(false) | bool
  block:
    - name: Purge the Grafana package
      paxos_apt:
        name: grafana
        state: absent
        purge: true

    - name: Remove the Grafana settings and repository
      ansible.builtin.file:
        path: "{{ item }}"
        state: absent
      loop:
        - "{{ grafana_override_file }}"
        - "{{ grafana_environment_file }}"
        - /etc/apt/sources.list.d/paxos-grafana.sources
        - /etc/apt/keyrings/paxos-grafana.asc
