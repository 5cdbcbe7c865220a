---
# Make this release's commands the default for users and timers.

- name: Point the current symlink at the release
  ansible.builtin.file:
    src: "{{ cluster_release.release }}"
    dest: "{{ cluster_install_dir }}/current"
    state: link
    force: "{{ ansible_check_mode }}"
    follow: false
  when: cluster_machine.facts.programs.current != cluster_release.release

- name: Link the commands into /usr/local/bin
  ansible.builtin.command:
    argv: "{{ ['ln', '--symbolic', '--force', '--target-directory=/usr/local/bin'] + cluster_unlinked }}"
  vars:
    cluster_unlinked: >-
      {{ cluster_release.commands | map('regex_replace', '^', cluster_install_dir ~ '/current/bin/')
         | difference(cluster_machine.facts.linked) }}
  changed_when: true
  when: cluster_unlinked | length > 0
