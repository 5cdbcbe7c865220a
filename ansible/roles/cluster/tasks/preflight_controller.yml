---
- name: Check which copy of the project is in use
  ansible.builtin.import_tasks: preflight_copy.yml

# These variables may name a predictable path in a public directory, such as /tmp.
- name: Check the controller's directories
  ansible.builtin.fail:
    msg: "On the controller, {{ cluster_problems | first }}; choose another path. No changes were made."
  vars:
    cluster_cwd: "{{ '.' | realpath }}"
    cluster_outputs:
      - "{{ cluster_cert_dir }}"
      - "{{ cluster_build_dir }}"
      - "{{ cluster_deployment.reports }}"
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
      {{ cluster_outputs | paxos.twisted.installed_path_problems(cluster_base_dir)
         or cluster_inputs | flatten | paxos.twisted.planted_path_problems(cluster_base_dir)
         or cluster_outputs | paxos.twisted.planted_path_problems(cluster_base_dir, claim=not ansible_check_mode) }}
  when: cluster_problems | length > 0
  run_once: true

- name: Check that cluster_source is a source tree
  ansible.builtin.fail:
    msg: >-
      cluster_source is {{ cluster_source_dir | normpath }}, which has no pyproject.toml. A relative path starts in {{ cluster_base_dir }}.
      No changes were made.
  when: not cluster_builds_source and cluster_source_dir != cluster_project_dir
  run_once: true

- name: Prepare the deployment's directory
  ansible.builtin.import_tasks: deployment_dir.yml

- name: Point out files that are still in the clone
  paxos.twisted.paxos_show:
    msg: |-
      WARNING: The clone still holds files of this deployment, which `git clean` would delete. Move them to the inventory:
      {% for move in cluster_moves.values() %}
      {{ move }}
      {% endfor %}
  when: cluster_moves | length > 0 and not cluster_deployment_dir
  run_once: true
