---
- name: Install the client configuration and the operator certificate
  when: not ansible_check_mode or cluster_release.release in cluster_machine.facts.programs.complete
  block:
    - name: Create the client's directories
      ansible.builtin.file:
        path: "{{ item }}"
        state: directory
        owner: root
        group: root
        mode: "0755"
      loop: ["{{ cluster_client_config | dirname }}", "{{ cluster_client_certs }}"]

    - name: Install the operator certificate
      ansible.builtin.import_tasks: certificate.yml

    - name: Write the client configuration
      ansible.builtin.copy:
        content: |
          {{ cluster_config_content | trim }}
          bench_metrics_port: {{ bankclient_metrics_port }}
        dest: "{{ cluster_client_config }}"
        owner: root
        group: root
        mode: "0644"
        validate: "{{ cluster_home }}/bin/paxosctl config check %s --as {{ cluster_client_config }}"

    - name: Set PAXOS_CONFIG for login shells
      ansible.builtin.copy:
        content: |
          export PAXOS_CONFIG={{ cluster_client_config }}
        dest: /etc/profile.d/paxos-twisted.sh
        owner: root
        group: root
        mode: "0644"

- name: Send a read request
  ansible.builtin.command:
    argv: >-
      {{ ['/usr/local/bin/' ~ cluster_client[0], '--config', cluster_client_config, '--timeout', '10s'] + bankclient_probe_commands[cluster_application] }}
  changed_when: false
  when: not ansible_check_mode and cluster_application in bankclient_probe_commands
  tags: [verify]
