---
- name: Check that the hosts belong to this cluster
  ansible.builtin.import_tasks: preflight_owner.yml

- name: Run host preflight checks
  ansible.builtin.fail:
    msg: |-
      Host preflight checks failed. No changes were made.
      {% for problem in cluster_problems %}
      - {{ problem }}
      {% endfor %}
  vars:
    cluster_results: "{{ dict(ansible_play_hosts_all | zip(ansible_play_hosts_all | map('extract', hostvars, 'cluster_machine'))) }}"
    cluster_problems: >-
      {{ cluster_results | machine_problems(cluster_inventory_hosts, groups, cluster_python_archive | length > 0, cluster_allow_network_storage | bool) }}
  when: cluster_problems | length > 0
  run_once: true
