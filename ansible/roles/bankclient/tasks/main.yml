---
- name: Prepare the certificates, unless the preflight checks have
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: secrets
  when: cluster_secrets is not defined

- name: Install the client configuration and the operator certificate
  paxos.twisted.paxos_files:
    files: >-
      {{ bankclient_directories + bankclient_certificate_files + bankclient_files
         + (bankclient_default_files if cluster_machine.facts.is_default else []) }}
  vars:
    bankclient_directories:
      - {path: "{{ cluster_layout.client_dir }}", state: directory}
      - {path: "{{ cluster_client_certs }}", state: directory}
    bankclient_files:
      - "{{ cluster_layout.client_dir | paxos.twisted.deployment_record(cluster_host.base_port) }}"
      - path: "{{ cluster_client_config }}"
        content: |
          {{ cluster_config_content | trim }}
          bench_metrics_port: {{ bankclient_metrics_port }}
        validate: "{{ cluster_home }}/bin/paxosctl config check %s --as {{ cluster_client_config }}"
      - path: "{{ cluster_layout.client_dir }}/activate"
        content: |
          # Source this file to use the commands and the configuration of cluster {{ cluster_name }}.
          export PATH={{ cluster_bin }}:$PATH PAXOS_CONFIG={{ cluster_client_config }}
    # The clients use the host's first cluster by default.
    bankclient_default_files:
      - {path: /etc/paxos-twisted, state: link, target: "{{ cluster_layout.client_dir }}"}
      - path: /etc/profile.d/paxos-twisted.sh
        content: |
          export PAXOS_CONFIG={{ cluster_client_config }}

- name: Add the services as users
  ansible.builtin.include_tasks: services.yml
  when: cluster_secrets.services | default([]) | length > 0 and not ansible_check_mode

- name: Send a read request
  ansible.builtin.command:
    argv: >-
      {{ [cluster_bin ~ '/' ~ cluster_client[0], '--config', cluster_client_config, '--timeout', '10s'] + bankclient_probe_commands[cluster_application] }}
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
  when: not ansible_check_mode and cluster_inventory_nodes[cluster_etcd_urls.index(item)].id not in cluster_skipped_ids
  tags: [verify]
