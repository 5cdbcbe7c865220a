---
- name: Fetch cluster_python_archive
  ansible.builtin.import_tasks: fetch_archive.yml

- name: Check the interpreter's version
  ansible.builtin.fail:
    msg: >-
      {{ cluster_python_archive }} has no TOP/bin/python{{ cluster_python_version }}, where TOP is its only top-level directory. Remove
      cluster_python_archive from the inventory to use the locked interpreter. No changes were made.
  when: not cluster_archive_file | paxos.twisted.has_archived_file('bin/python' ~ cluster_python_version)
