---
# Put the archive of the host's interpreter, which cluster_archive describes, into the controller's cache. install.yml unpacks it.

- name: Build the interpreter's archive for each architecture
  ansible.builtin.command:
    argv:
      - "{{ ansible_playbook_python }}"
      - -P
      - "{{ cluster_collection_dir }}/plugins/plugin_utils/interpreter.py"
      - "{{ item.machine }}"
      - "{{ item.file }}"
      - "{{ cluster_python_lock }}"
  loop: "{{ ansible_play_hosts | map('extract', hostvars, 'cluster_python') | selectattr('is_locked') | unique(attribute='file') }}"
  loop_control:
    label: "{{ item.machine }}"
  when: item.file is not file
  register: cluster_python_built
  changed_when: false
  failed_when: false
  check_mode: false
  run_once: true
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller

- name: Explain how to do without the channel
  ansible.builtin.fail:
    msg: >-
      The controller cannot fetch Python from conda-forge: {{ cluster_errors | first | regex_search('.*$') }}.
      {{ 'Install paxos-twisted[ansible] beside Ansible; in a clone, run `make setup`.' if 'ModuleNotFoundError' in cluster_errors | first
         else 'If it needs a proxy, export https_proxy. Otherwise, see `paxosctl guide deployment the-interpreter`.' }}
      No changes were made.
  vars:
    cluster_errors: "{{ cluster_python_built.results | selectattr('rc', 'defined') | selectattr('rc') | map(attribute='stderr') }}"
  when: cluster_errors | length > 0
  run_once: true

- name: Fetch the inventory's own interpreter
  ansible.builtin.include_tasks: python_archive.yml
  when: not cluster_python.is_locked
