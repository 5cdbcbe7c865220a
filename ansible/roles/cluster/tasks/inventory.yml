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
    cluster_checked_hosts: "{{ cluster_inventory_hosts | paxos.twisted.with_variables(hostvars) }}"
    cluster_problems: >-
      {{ ansible_inventory_sources | select('string') | paxos.twisted.inventory_text_problems(cluster_checked_hosts | paxos.twisted.variable_names)
         + cluster_checked_hosts | paxos.twisted.inventory_problems(groups) }}
  when: cluster_inventory_checked is not defined and cluster_problems | length > 0
  run_once: true

- name: Name the variables that have no effect
  paxos.twisted.paxos_show:
    msg: |-
      WARNING: These playbooks ignore some variables. If those belong to other roles, list them in cluster_foreign_variables.
      {% for warning in cluster_warnings %}
      - {{ warning }}
      {% endfor %}
  vars:
    cluster_warnings: "{{ hostvars | paxos.twisted.inventory_warnings(groups | paxos.twisted.own_hosts) }}"
  when: cluster_inventory_checked is not defined and cluster_warnings | length > 0
  register: cluster_inventory_checked
  run_once: true
