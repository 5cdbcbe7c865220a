---
# Install the standalone monitoring service that preflight_program.yml has checked.

- name: Create the monitoring account
  ansible.builtin.user:
    name: "{{ cluster_layout.monitoring_account }}"
    system: true
    shell: /usr/sbin/nologin
    home: "{{ cluster_layout.monitoring_dir }}"
    create_home: false
  when: cluster_machine.facts.is_root

- name: Install the release archive of {{ cluster_archive.name }}
  ansible.builtin.include_tasks: unpack_archive.yml
  when: cluster_archive.binary | length == 0
