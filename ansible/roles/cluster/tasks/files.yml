---
# Create the directories and files in `cluster_files`, in order. `cluster_files_description` describes them in the task name.
# Each entry has a `path` and these optional keys:
#
#   src or content       A file on the controller, or literal text. An entry with neither is a directory.
#   owner, group, mode   The defaults are root, root, and 0644 for a file or 0755 for a directory.
#   validate, notify     As in a copy task.
#   diff                 Whether --diff shows the contents.
#
# By default, --diff hides the contents of files that are not world-readable or are under a directory named certs.

- name: Write {{ cluster_files_description | default('the files') }}
  paxos_files:
    files: >-
      {% set rows = cluster_files -%}
      {{ rows | with_contents(query('ansible.builtin.file', *(rows | selectattr('src', 'defined') | map(attribute='src')), rstrip=false)) }}
  register: cluster_written

- name: Notify the handlers of changed files
  ansible.builtin.debug:
    msg: "{{ item }}"
  changed_when: true
  notify: "{{ item }}"
  loop: "{{ cluster_written.handlers }}"
