---
# Each release has its own directory, so a running node keeps its files until it restarts. Releases share an unchanged interpreter.

- name: Install the interpreter
  ansible.builtin.include_tasks: unpack_archive.yml
  vars:
    cluster_archive: "{{ cluster_python.archive }}"
  when: cluster_python.directory not in cluster_machine.facts.programs.archives

- name: Install the release
  ansible.builtin.include_tasks: install.yml
  when: cluster_release.release not in cluster_machine.facts.programs.complete

# The configuration is validated only when it changes, so an upgrade would not notice a broken application.
- name: Check that the release can load the custom application
  ansible.builtin.command:
    argv: ["{{ cluster_home }}/bin/paxosctl", upgrade, check, "{{ cluster_application }}"]
  changed_when: false
  when: cluster_client[0] == 'paxosclient'
