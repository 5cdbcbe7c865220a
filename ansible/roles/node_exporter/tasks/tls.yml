---
- name: Prepare the certificates, unless the preflight checks have
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: secrets
  when: cluster_secrets is not defined

- name: Require the cluster's certificates from the node exporter's clients
  ansible.builtin.import_tasks: certificate.yml

# Prometheus does not verify this certificate, so it needs neither the CA's key nor renewal.
- name: Generate the node exporter's key
  ansible.builtin.copy:
    dest: "{{ node_exporter_tls_settings.key_file }}"
    content: "{{ none | paxos.twisted.self_signed_pem }}"
    force: false
    group: "{{ node_exporter_group if cluster_machine.facts.is_root else omit }}"
    mode: "{{ '0640' if cluster_machine.facts.is_root else '0600' }}"
  no_log: true
  when: not ansible_check_mode
  notify: Restart the node exporter
