---
- name: Install the client configuration and the operator certificate
  ansible.builtin.import_role:
    name: cluster
    tasks_from: files
  vars:
    cluster_files: "{{ bankclient_directories + bankclient_certificate + bankclient_settings }}"
  when: not ansible_check_mode or cluster_release.release in cluster_machine.facts.programs.complete

- name: Send a read request
  ansible.builtin.command:
    argv: "{{ ['/usr/local/bin/' ~ cluster_client[0], '--config', cluster_client_config, '--timeout', '10s'] + bankclient_probe_commands[cluster_application] }}"
  changed_when: false
  when: not ansible_check_mode and cluster_application in bankclient_probe_commands
  tags: [verify]
