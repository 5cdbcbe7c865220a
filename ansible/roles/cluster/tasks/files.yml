---
# Gives the machine the folders and files of the list `cluster_files`, in their order. Each has a `path`, and may have:
#
#   src or content       a file of the controller, or a text. With neither it is a folder.
#   owner, group, mode   root, root, and 0644 for a file or 0755 for a folder
#   validate, notify     as for the module copy
#
# --diff shows nothing of a folder called certs.
#
# The module copy asks the machine twice for each file, even if that is right. So one question first tells which are not.

- name: Look at the files
  paxos_facts:
    files: "{{ cluster_files | map(attribute='path') }}"
  register: cluster_files_found

- name: Make the folders
  ansible.builtin.file:
    path: "{{ item.path }}"
    state: directory
    owner: "{{ item.owner }}"
    group: "{{ item.group }}"
    mode: "{{ item.mode }}"
  loop: "{{ cluster_files | wrong_files(cluster_files_found.facts.files, folders=true) }}"
  loop_control:
    label: "{{ item.path }}"

- name: Write the files
  ansible.builtin.copy:
    src: "{{ item.src | default(omit) }}"
    content: "{{ item.content | default(omit) }}"
    dest: "{{ item.path }}"
    owner: "{{ item.owner }}"
    group: "{{ item.group }}"
    mode: "{{ item.mode }}"
    validate: "{{ item.validate | default(omit) }}"
  diff: "{{ ansible_diff_mode and '/certs/' not in item.path }}"
  notify: "{{ item.notify | default([]) }}"
  register: cluster_file_written
  loop: "{{ cluster_files | wrong_files(cluster_files_found.facts.files) }}"
  loop_control:
    label: "{{ item.path }}"
    break_when: cluster_file_written is failed # a later file may need this one, and no handler would run for it
