---
- name: Remove all releases except the current one and the previous two
  ansible.builtin.file:
    path: "{{ cluster_layout.install_dir }}/{{ item }}"
    state: absent
  loop: "{{ (cluster_machine.facts.programs.releases | reject('equalto', cluster_release.release) | list)[:-2] }}"
