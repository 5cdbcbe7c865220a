---
# Stop on all hosts if any of them belongs to another cluster. Run this after facts.yml.

- name: Compare the cluster's name and CA with those on the hosts
  ansible.builtin.fail:
    msg: |-
      These hosts do not belong to the inventory's cluster. No changes were made.
      {% for problem in cluster_problems %}
      - {{ problem }}
      {% endfor %}
  vars:
    cluster_results: "{{ dict(ansible_play_hosts | zip(ansible_play_hosts | map('extract', hostvars, 'cluster_machine'))) }}"
    cluster_problems: >-
      {{ cluster_results | ownership_problems(groups['paxosnodes'] + groups['clients'] | default([]), cluster_name | string,
         [cluster_authority_digest or 'none'] + (destroy_ca | default('') | string).split(',')) }}
  when: cluster_problems | length > 0
  run_once: true
