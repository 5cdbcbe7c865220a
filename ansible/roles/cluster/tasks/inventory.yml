---
# Validate only once. Later, hostvars also contains registered variables, which would be reported as unknown.

# Using a filter in the name loads the filter plugins in the main process. Otherwise every worker loads them for each task.
- name: Check the inventory {{ ansible_inventory_sources | select('string') | map('basename') | join(', ') }}
  ansible.builtin.fail:
    msg: |-
      The inventory {{ inventory_dir }} is invalid. No changes were made.
      {% for problem in cluster_problems %}
      - {{ problem }}
      {% endfor %}
  vars:
    cluster_checked_hosts: "{{ cluster_inventory_hosts | with_variables(hostvars) }}"
    cluster_problems: >-
      {{ ansible_inventory_sources | select('string') | inventory_text_problems(cluster_checked_hosts | variable_names)
         + cluster_checked_hosts | inventory_problems(groups) }}
  when: cluster_inventory_checked is not defined and cluster_problems | length > 0
  run_once: true

- name: Name the variables that have no effect
  ansible.builtin.debug:
    msg: |-
      WARNING: These playbooks ignore some variables. If those belong to other roles, list them in cluster_foreign_variables.
      {% for warning in cluster_warnings %}
      - {{ warning }}
      {% endfor %}
  vars:
    cluster_warnings: "{{ hostvars | inventory_warnings(groups | own_hosts) }}"
  when: cluster_inventory_checked is not defined and cluster_warnings | length > 0
  register: cluster_inventory_checked
  run_once: true
