---
- name: Remove all releases but this one and the two before it
  ansible.builtin.file:
    path: "{{ cluster_install_dir }}/{{ item }}"
    state: absent
  loop: "{{ (cluster_machine.facts.programs.releases | reject('equalto', cluster_release.release) | list)[:-2] }}"
