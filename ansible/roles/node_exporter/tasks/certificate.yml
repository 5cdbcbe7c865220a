---
# renew.yml enters the role here, so that the exporter follows a change of the CA. It reads the file for every connection.
- name: Tell the node exporter which CA to trust
  paxos.twisted.paxos_files:
    files:
      - path: "{{ node_exporter_tls_dir }}/ca.crt"
        content: "{{ lookup('ansible.builtin.file', cluster_secrets.path ~ '/ca.crt', rstrip=false) }}"
      - path: "{{ node_exporter_tls_dir }}/web.yml"
        content: "{{ {'tls_server_config': node_exporter_tls_settings} | to_nice_yaml }}"
  when: node_exporter_is_private
