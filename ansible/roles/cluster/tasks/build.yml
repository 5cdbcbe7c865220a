---
# This runs on the controller, even in check mode, because later tasks need the release ID. It writes only to
# cluster_build_dir.
- name: Build the release for each target platform
  ansible.builtin.command:
    argv: >-
      {{ [ansible_playbook_python, cluster_repository ~ '/ansible/tools/release.py', '--source', cluster_source, '--out', cluster_build_dir]
         + (cluster_targets | unique | map('regex_replace', '^', '--target=') | list) }}
  vars:
    cluster_targets: "{{ ansible_play_hosts | map('extract', hostvars, 'cluster_target') }}"
  register: cluster_built
  changed_when: cluster_built.stdout | from_json | dict2items | map(attribute='value.changed') is any
  check_mode: false
  run_once: true
  become: false
  delegate_to: localhost

- name: Select the release for the host's platform
  ansible.builtin.set_fact:
    cluster_release: "{{ (cluster_built.stdout | from_json)[cluster_target] }}"
