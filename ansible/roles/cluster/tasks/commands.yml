---
# People and timers use the commands of this release from now on.

- name: Point to the release
  ansible.builtin.file:
    src: "{{ cluster_release.release }}"
    dest: "{{ cluster_install_dir }}/current"
    state: link
    force: "{{ ansible_check_mode }}"
    follow: false
  when: cluster_machine.facts.programs.current != cluster_release.release

- name: Put the commands on the path
  ansible.builtin.command:
    argv: "{{ ['ln', '--symbolic', '--force', '--target-directory=/usr/local/bin'] + cluster_unlinked }}"
  vars:
    cluster_unlinked: >-
      {{ cluster_release.commands | map('regex_replace', '^', cluster_install_dir ~ '/current/bin/')
         | difference(cluster_machine.facts.linked) }}
  changed_when: true
  when: cluster_unlinked | length > 0
