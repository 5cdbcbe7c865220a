---
# Set cluster_secrets.path to a decrypted and checked copy of cluster_cert_dir, from which the roles install certificates.
# Existing certificates are kept unless they expire soon, lack a name of their node or are listed in ca.cutoffs.
#
# A new CA would lock out every user of an existing cluster. One is therefore created only by a deployment, and only after
# preflight_cluster.yml has found that no node trusts another one.

- name: Prepare the deployment's directory
  ansible.builtin.import_tasks: deployment_dir.yml

- name: Check the certificates, and issue those that are missing or expiring
  paxos.twisted.paxos_secrets:
    directory: "{{ cluster_secrets_dir }}"
    copy: "{{ cluster_secrets.path | default(omit) }}"
    cluster: "{{ omit if cluster_only_verifies else cluster_name | string }}"
    nodes: "{{ cluster_inventory_nodes | paxos.twisted.certificate_subjects(cluster_inventory_hosts, cluster_tls_extra_names | default([])) }}"
    users: "{{ ['operator'] + (['prometheus'] if cluster_needs_prometheus | default(cluster_deploys_monitoring or cluster_has_prometheus) else []) }}"
    services: "{{ cluster_services }}"
    renew: "{{ cluster_renew_all | default(false) }}"
    may_create_ca: "{{ cluster_has_checked_nodes and not (cluster_is_maintenance | default(false) or cluster_renew_all | default(false)) }}"
  vars:
    cluster_has_checked_nodes: "{{ groups['paxosnodes'] | map('extract', hostvars) | selectattr('cluster_found', 'undefined') | list | length == 0 }}"
    cluster_has_prometheus: "{{ (cluster_secrets_dir ~ '/prometheus.crt') is file }}"
  register: cluster_secrets
  run_once: true
  when: cluster_security == 'tls'

- name: Name the certificates that were replaced
  ansible.builtin.debug:
    msg: "Replaced in {{ cluster_secrets_dir }}: {{ cluster_secrets.replaced | join(', ') }}"
  run_once: true
  when: cluster_secrets.replaced | default([]) | length > 0
