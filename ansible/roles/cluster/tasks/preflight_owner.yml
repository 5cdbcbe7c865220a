---
# Gather facts, and stop on all hosts if any of them belongs to another cluster. The caller handles hosts without facts.

- name: Gather host facts
  ansible.builtin.import_tasks: facts.yml

- name: Compare the cluster's name and CA with those on the hosts
  ansible.builtin.fail:
    msg: |-
      These hosts do not belong to the inventory's cluster. No changes were made.
      {% for problem in cluster_problems %}
      - {{ problem }}
      {% endfor %}
  vars:
    cluster_results: "{{ dict(ansible_play_hosts | zip(ansible_play_hosts | map('extract', hostvars, 'cluster_machine'))) }}"
    cluster_accepted: >-
      {{ cluster_authorities + (confirm_ca | default('') | string).split(',') + (['none'] if cluster_security == 'plaintext' else []) }}
    cluster_problems: "{{ cluster_results | ownership_problems(cluster_name | string, cluster_accepted) }}"
  when: cluster_problems | length > 0
  run_once: true
