---
- name: Check that the cluster can use the Grafana package
  ansible.builtin.fail:
    msg: >-
      The Grafana package on {{ inventory_hostname }}
      {{ 'serves cluster ' ~ grafana_owner if grafana_owner else 'cannot be installed without root and apt' }}.
      No changes were made. Set grafana_install_method=standalone to run a server for this cluster.
  when: >-
    (grafana_may_install and not cluster_machine.facts.can_install_packages)
    or ((grafana_may_install or grafana_config_dir == '/etc/grafana') and grafana_owner | length > 0)

- name: Inspect the host
  ansible.builtin.import_tasks: inspect.yml

- name: Refuse to reconfigure an existing Grafana
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }} has a Grafana that this role did not install
      (found {{ grafana_state.foreign_installation | join(', ') }}). It was not changed.
      Set grafana_install_method=existing to add only the cluster's data source and dashboards.
  when: grafana_may_install and grafana_state.foreign_installation | length > 0

- name: Refuse to overwrite existing provisioning files
  ansible.builtin.fail:
    msg: This role did not write {{ grafana_state.foreign_files | join(' and ') }}. Rename or remove each file, then try again.
  when: grafana_state.foreign_files | length > 0

- name: Check that the existing Grafana is present
  ansible.builtin.fail:
    msg: grafana_install_method is existing, but {{ inventory_hostname }} has no Grafana. Use repo, file, standalone or none.
  when: grafana_install_method == 'existing' and not grafana_state.managed and grafana_state.foreign_installation | length == 0

- name: Check that the package file exists
  ansible.builtin.fail:
    msg: grafana_package_file is "{{ grafana_package_file }}", which is not a file on the controller. Download the .deb from grafana.com.
  when: grafana_install_method == 'file' and grafana_package_file is not file

- name: Check that Grafana can listen on the host's address
  ansible.builtin.fail:
    msg: "{{ inventory_hostname }}: {{ cluster_machine.facts | paxos.twisted.bind_problems | first }}. No changes were made."
  when:
    - (grafana_may_install or grafana_is_standalone)
    - grafana_listen_address == cluster_host.address
    - cluster_machine.facts | paxos.twisted.bind_problems | length > 0

- name: Check that the dashboards are valid
  ansible.builtin.fail:
    msg: "{{ grafana_dashboard_problems | join('; ') }}. No changes were made."
  vars:
    grafana_dashboard_problems: "{{ grafana_dashboard_source | paxos.twisted.syntax_problems('**/*.json') }}"
  when: grafana_dashboard_problems | length > 0

# Grafana ignores an empty setting and falls back to its default password.
- name: Check the length of the admin password
  ansible.builtin.fail:
    msg: The password in {{ grafana_password_path }} must have at least 12 characters. Delete the file to generate one.
  when: (grafana_may_install or grafana_is_standalone) and grafana_password_path is file and grafana_admin_password | length < 12

- name: Check whether Grafana can be downloaded
  ansible.builtin.uri:
    url: "{{ grafana_repo_key }}"
    timeout: 5
  environment:
    RES_OPTIONS: timeout:2 attempts:1 # The module's timeout does not cover DNS.
  register: grafana_probe
  check_mode: false
  failed_when: false
  when: grafana_install_method in ['auto', 'repo'] and not grafana_state.installed

- name: Require a reachable Grafana repository
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }} cannot download {{ grafana_repo_key }} ({{ grafana_download_error }}).
      Set grafana_repo to a mirror, or set grafana_install_method to file or none.
  when: grafana_install_method == 'repo' and grafana_download_failed

- name: Check the standalone Grafana
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: preflight_program
  vars:
    cluster_archive: "{{ grafana_program }}"
  when: grafana_is_standalone
