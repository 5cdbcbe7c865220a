---
# The defaults are in the checkout, but these variables may name a predictable path in a public directory, such as /tmp.
- name: Check the owners of the controller's directories
  ansible.builtin.fail:
    msg: "On the controller, {{ cluster_problems | first }}; choose another path. No changes were made."
  vars:
    cluster_cwd: "{{ '.' | realpath }}"
    cluster_outputs:
      - "{{ cluster_cert_dir }}"
      - "{{ cluster_build_dir }}"
      - "{{ [cluster_cwd, backup_fetch_dir | expanduser] | path_join if backup_fetch_dir | default('') else '' }}"
      - "{{ collect_to | default('') }}"
      - "{{ [cluster_cwd, crash_test_report_dir | expanduser] | path_join if crash_test_report_dir | default('') else '' }}"
    cluster_inputs:
      - "{{ cluster_source }}"
      - "{{ cluster_application_source }}"
      - "{{ cluster_extra_wheels }}"
      - "{{ [cluster_cwd, paxosnode_restore_from | expanduser] | path_join if paxosnode_restore_from | default('') else '' }}"
      - "{{ grafana_admin_password_file | default('') }}"
      - "{{ grafana_package_file | default('') }}"
      - "{{ grafana_dashboards if grafana_dashboards | default(none) is string else '' }}"
      - "{{ prometheus_source_dir | default('') }}"
      - "{{ prometheus_alertmanager_config if prometheus_alertmanager_config | default(none) is string else '' }}"
    cluster_problems: >-
      {{ cluster_inputs | flatten | planted_path_problems(playbook_dir)
         or cluster_outputs | planted_path_problems(playbook_dir, claim=not ansible_check_mode) }}
  when: cluster_problems | length > 0
  run_once: true

- name: Check that cluster_source is a source tree
  ansible.builtin.fail:
    msg: >-
      cluster_source is {{ cluster_source_dir | normpath }}, which has no pyproject.toml. A relative path starts in {{ playbook_dir }}.
      No changes were made.
  when: (cluster_source_dir ~ '/pyproject.toml') is not file
  run_once: true
