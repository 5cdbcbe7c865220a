---
# Using a filter in the name loads the filter plugins in the main process. Otherwise every worker loads them for each task.
- name: Check the inventory {{ ansible_inventory_sources | select('string') | map('basename') | join(', ') }}
  ansible.builtin.fail:
    msg: |-
      The inventory {{ inventory_dir }} is invalid. No changes were made.
      {% for problem in cluster_problems %}
      - {{ problem }}
      {% endfor %}
  vars:
    cluster_problems: "{{ cluster_inventory_hosts | with_variables(hostvars) | inventory_problems(groups, role_path | dirname) }}"
  # Validate only once. Later, hostvars also contains registered variables, which would be rejected as unknown.
  when: cluster_inventory_checked is not defined and cluster_problems | length > 0
  register: cluster_inventory_checked
  run_once: true
  become: false
  delegate_to: localhost
