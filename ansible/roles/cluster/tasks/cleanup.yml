---
- name: Look for old releases
  ansible.builtin.find:
    paths: "{{ cluster_install_dir }}"
    file_type: directory
  register: cluster_releases
  when: not ansible_check_mode or cluster_machine.facts.unit.exists

- name: Remove all but this one and the two before it
  ansible.builtin.file:
    path: "{{ item.path }}"
    state: absent
  loop: >-
    {{ (cluster_releases.files | default([]) | rejectattr('path', 'equalto', cluster_home) | sort(attribute='mtime'))[:-2] }}
  loop_control:
    label: "{{ item.path }}"
