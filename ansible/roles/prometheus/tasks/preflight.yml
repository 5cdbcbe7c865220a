---
- name: Check that the cluster can use the Prometheus package
  ansible.builtin.fail:
    msg: >-
      The Prometheus package on {{ inventory_hostname }}
      {{ 'serves cluster ' ~ prometheus_owner if prometheus_owner else 'cannot be installed without root and apt' }}.
      No changes were made. Set prometheus_install_method=standalone to run a server for this cluster.
  when: prometheus_is_managed and (prometheus_owner | length > 0 or not cluster_machine.facts.can_install_packages)

- name: Check the webhook's settings
  ansible.builtin.import_tasks: preflight_webhook.yml

- name: Inspect the host
  ansible.builtin.import_tasks: inspect.yml
  when: prometheus_is_managed

- name: Refuse to reconfigure an existing Prometheus or Alertmanager
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }} has a Prometheus or Alertmanager that this role did not configure
      (found {{ prometheus_conflicts | unique | join(', ') }}). It was not changed.
      Set prometheus_install_method=existing to add only the cluster's rules and targets, or use another monitoring host.
  vars:
    prometheus_conflicts: >-
      {{ prometheus_state.foreign_installation + prometheus_state.foreign_files
         + prometheus_alertmanager_state.foreign_installation + prometheus_alertmanager_state.foreign_files }}
  when: prometheus_is_managed and prometheus_conflicts | length > 0

- name: Check the version of the Prometheus package
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: preflight_package
  vars:
    cluster_packaged_service: prometheus
  when: prometheus_is_managed and cluster_machine.facts.packages.prometheus.state | default('installed') in ['unknown', 'too old']

# The host checks these files fully before it replaces them, but it may not have the programs for that yet.
- name: Check the syntax of the rules and of Alertmanager's configuration
  ansible.builtin.fail:
    msg: "{{ prometheus_syntax_problems | join('; ') }}. No changes were made."
  vars:
    prometheus_syntax_problems: >-
      {{ prometheus_source_path | paxos.twisted.syntax_problems('**/*.yml')
         + (prometheus_alertmanager_text | paxos.twisted.text_syntax_problems(prometheus_alertmanager_file)
            or [prometheus_alertmanager_text | paxos.twisted.alertmanager_problem] | select | map('regex_replace', '^', 'prometheus_alertmanager_config ')
            if prometheus_has_alertmanager else []) }}
  when: prometheus_syntax_problems | length > 0

- name: Check that prometheus_user and prometheus_group exist
  ansible.builtin.getent:
    database: "{{ item.key }}"
    key: "{{ item.value }}"
  loop: "{{ {'passwd': prometheus_user, 'group': prometheus_group} | dict2items }}"
  when: prometheus_install_method == 'existing' and cluster_machine.facts.is_root

- name: Check the standalone servers
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: preflight_program
  vars:
    cluster_archive: "{{ prometheus_standalone_program }}"
  loop: "{{ prometheus_standalone_programs }}"
  loop_control:
    loop_var: prometheus_standalone_program
    label: "{{ prometheus_standalone_program.name }}"
