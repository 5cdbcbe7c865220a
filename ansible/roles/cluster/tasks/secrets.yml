---
# Set cluster_secrets.path to a decrypted and checked copy of cluster_cert_dir, from which the roles install certificates.
# Existing certificates are kept unless they expire soon or lack a name of their node.

- name: Check the certificates, and issue those that are missing or expiring
  paxos_secrets:
    directory: "{{ cluster_secrets_dir }}"
    cluster: "{{ omit if cluster_only_verifies else cluster_name | string }}"
    nodes: "{{ cluster_inventory_nodes | certificate_subjects(cluster_inventory_hosts, cluster_tls_extra_names | default([])) }}"
    users: "{{ ['operator'] + (['prometheus'] if cluster_needs_prometheus | default(cluster_deploys_monitoring or cluster_has_prometheus) else []) }}"
    renew: "{{ cluster_renew_all | default(false) }}"
  vars:
    cluster_has_prometheus: "{{ (cluster_secrets_dir ~ '/prometheus.crt') is file }}"
  register: cluster_secrets
  run_once: true
  when: cluster_security == 'tls'
