---
# Delete the secrets that the playbooks have created, unless cluster_keeps_secrets is set. The result is in cluster_retired_secrets.

- name: Tidy the controller's secrets
  paxos.twisted.paxos_retire_secrets:
    directory: "{{ cluster_secrets_dir }}"
    remove: "{{ not cluster_keeps_secrets | default(false) }}"
    services: "{{ cluster_services }}"
  register: cluster_retired_secrets
  changed_when: cluster_retired_secrets is changed and not cluster_only_lists_secrets | default(false)
  run_once: true
