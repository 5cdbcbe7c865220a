---
# Set cluster_python, which describes the relocatable Python in cluster_archive. release.yml installs it.

- name: Fetch the archive
  ansible.builtin.import_tasks: fetch_archive.yml

- name: Describe the archive's interpreter
  ansible.builtin.set_fact:
    cluster_python:
      archive: "{{ cluster_archive }}"
      version: "{{ cluster_archive_file | archived_python_version }}"
      executable: "{{ cluster_archive_dir }}/bin/python{{ cluster_archive_file | archived_python_version }}"

- name: Check the interpreter's version
  ansible.builtin.fail:
    msg: >-
      {{ cluster_python_archive }} has no Python 3.11 or later in TOP/bin, where TOP is its only top-level directory.
      No changes were made.
  when: not cluster_python.version or cluster_python.version is version('3.11', '<')
