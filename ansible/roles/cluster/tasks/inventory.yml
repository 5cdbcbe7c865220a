---
# The filter in the name makes Ansible load all filters now. Else each of its workers does, for each task and host.
- name: Check the inventory {{ ansible_inventory_sources | select('string') | map('basename') | join(', ') }}
  ansible.builtin.fail:
    msg: |-
      The inventory {{ inventory_dir }} cannot be used. Nothing was touched.
      {% for problem in cluster_problems %}
      - {{ problem }}
      {% endfor %}
  vars:
    cluster_problems: "{{ cluster_hosts_known | with_variables(hostvars) | inventory_problems(groups, role_path | dirname) }}"
  when: cluster_problems | length > 0
  run_once: true
  become: false
  delegate_to: localhost
