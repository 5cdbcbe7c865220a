---
# destroy.yml removes a standalone server together with the cluster's other units and directories.
- name: Skip a server that cannot be this cluster's
  ansible.builtin.meta: end_role
  when: >-
    grafana_config_dir is match(cluster_layout.monitoring_dir | regex_escape)
    or (grafana_config_dir == '/etc/grafana' and grafana_owner | length > 0)

- name: Inspect the host
  ansible.builtin.import_tasks: inspect.yml

- name: Find out whether Grafana drops the data source together with its file
  ansible.builtin.command:
    argv: [grep, -qx, "prune: true", "{{ grafana_provisioning_files.datasource }}"]
  register: grafana_pruning
  check_mode: false
  changed_when: false
  failed_when: false # The status is 1 without that line, and 2 without the file.

# Without that line, Grafana keeps the data source after its file is gone, and the web interface cannot delete it.
- name: Remove the provisioning files, or replace one with a request to delete the data source
  paxos.twisted.paxos_files:
    files: >-
      {{ (grafana_own_files | reject('equalto', grafana_deletion.path) | paxos.twisted.absent_files + [grafana_deletion])
         if grafana_needs_deletion else grafana_own_files | paxos.twisted.absent_files }}
  vars:
    grafana_own_files: "{{ grafana_provisioning_files.values() | reject('in', grafana_state.foreign_files) }}"
    grafana_needs_deletion: >-
      {{ grafana_pruning.rc == 1 and grafana_deletion.path in grafana_own_files
         and (grafana_state.managed or grafana_state.foreign_installation | length > 0) }}
    grafana_deletion:
      path: "{{ grafana_provisioning_files.datasource }}"
      content: |
        # Written by ansible/deploy.yml, and replaced by destroy.yml. Delete this file once Grafana has restarted.
        apiVersion: 1
        deleteDatasources:
          - name: Paxos Prometheus

# destroy.yml reports the files that are kept.
- name: Remove the dashboards
  paxos.twisted.paxos_remove:
    directories:
      - path: "{{ grafana_config_dir }}/paxos"
        files: "{{ [grafana_dashboard_source, grafana_own_dashboards] | map('paxos.twisted.list_files', '**/*.json') | flatten }}"
  register: grafana_removal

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
      paxos.twisted.paxos_apt:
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
        - "{{ grafana_pin_file }}"
        - /etc/apt/sources.list.d/paxos-grafana.sources
        - /etc/apt/keyrings/paxos-grafana.asc
