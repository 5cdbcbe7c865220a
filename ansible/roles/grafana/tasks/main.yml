---
- name: Run the preflight checks
  ansible.builtin.include_tasks:
    file: preflight.yml
    apply:
      tags: [verify]
  when: grafana_inspection is not defined
  tags: [verify]

- name: Report that Grafana is unavailable
  ansible.builtin.debug:
    msg: >-
      Skipping Grafana: {{ inventory_hostname }} cannot download {{ grafana_repo_key }} ({{ grafana_download_error }}).
      Prometheus is not affected. To add Grafana, deploy again with internet access,
      or with -e grafana_install_method=file -e grafana_package_file=PATH.
  when: grafana_download_failed

- name: Install the standalone Grafana
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: install_program
  vars:
    cluster_archive: "{{ grafana_program }}"
  when: grafana_is_standalone

# This precedes the installation so that Grafana never starts with its default password or listen address.
- name: Write the server settings
  ansible.builtin.import_tasks: settings.yml
  when: grafana_is_ours

- name: Install Grafana
  ansible.builtin.include_tasks:
    file: install-{{ 'file' if grafana_install_method == 'file' else 'repo' }}.yml
  # With auto, a host that already has Grafana needs no internet access.
  when: grafana_is_managed and not ansible_check_mode and not (grafana_install_method == 'auto' and grafana_state.installed)

- name: Provision the data source and dashboards
  ansible.builtin.import_tasks: configure.yml

- name: Finish the changes to an existing Grafana server
  ansible.builtin.import_tasks: existing.yml
  when: grafana_install_method == 'existing'

- name: Start Grafana
  ansible.builtin.include_tasks: service.yml
  when: grafana_has_service

- name: Verify Grafana
  ansible.builtin.import_tasks: verify.yml
  when: grafana_has_service
  tags: [verify]

- name: Record the Grafana URL and password file
  ansible.builtin.set_fact:
    grafana_deployed:
      url: "{{ grafana_server_url if grafana_is_ours or grafana_install_method == 'existing' else '' }}"
      password_file: "{{ grafana_password_path if grafana_is_ours else '' }}"
      is_open: "{{ grafana_visit.status | default(0) == 200 }}"
  tags: [verify]
