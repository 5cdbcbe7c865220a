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
  # Only once: later, hosts know more than an inventory may say.
  when: cluster_inventory_checked is not defined and cluster_problems | length > 0
  register: cluster_inventory_checked
  run_once: true
  become: false
  delegate_to: localhost
