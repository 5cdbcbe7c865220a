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

# Like any etcd client, this verifies the host name in each node's certificate.
- name: Send a linearizable read to each node's etcd port
  ansible.builtin.uri:
    url: "{{ item }}/v3/kv/range"
    method: POST
    body_format: json
    body: { key: "{{ 'deploy' | b64encode }}", count_only: true }
    ca_path: "{{ cluster_client_certs ~ '/ca.crt' if cluster_security == 'tls' else omit }}"
    client_cert: "{{ cluster_client_certs ~ '/operator.crt' if cluster_security == 'tls' else omit }}"
    client_key: "{{ cluster_client_certs ~ '/operator.key' if cluster_security == 'tls' else omit }}"
    use_proxy: false
    timeout: 10
  loop: "{{ cluster_etcd_urls }}"
  register: bankclient_etcd_read
  until: bankclient_etcd_read.json.header.revision is defined
  retries: 5
  delay: 1
  when: not ansible_check_mode
  tags: [verify]
