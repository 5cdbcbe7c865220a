---
- name: Inspect the host
  ansible.builtin.import_tasks: inspect.yml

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

- name: Check that prometheus_user and prometheus_group exist
  ansible.builtin.getent:
    database: "{{ item.key }}"
    key: "{{ item.value }}"
  loop: "{{ {'passwd': prometheus_user, 'group': prometheus_group} | dict2items }}"
  when: not prometheus_is_managed
