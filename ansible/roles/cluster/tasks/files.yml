---
# Gives the machine the folders and files of the list `cluster_files`, in their order. Each has a `path`, and may have:
#
#   src or content       a file of the controller, or a text. With neither it is a folder.
#   owner, group, mode   root, root, and 0644 for a file or 0755 for a folder
#   validate, notify     as for the module copy
#
# --diff shows nothing of a folder called certs.

- name: Write the files
  paxos_files:
    files: >-
      {% set rows = cluster_files -%}
      {{ rows | with_contents(query('ansible.builtin.file', *(rows | selectattr('src', 'defined') | map(attribute='src')), rstrip=false)) }}
  register: cluster_written

- name: Tell the handlers
  ansible.builtin.debug:
    msg: "{{ item }}"
  changed_when: true
  notify: "{{ item }}"
  loop: "{{ cluster_written.handlers }}"
