---
- name: Check that the hosts belong to this cluster
  ansible.builtin.import_role:
    name: paxos.twisted.cluster
    tasks_from: preflight_owner
    public: true
  become: true

# The test's clients would be rejected if their certificate has been revoked since.
- name: Refuse to use superseded certificates
  ansible.builtin.import_role:
    name: paxos.twisted.cluster
    tasks_from: preflight_rollback
    public: true
  vars:
    cluster_unused_sources: [cluster_source, cluster_application_source]

- name: Check the operator's certificate
  paxos.twisted.paxos_secrets:
    directory: "{{ cluster_secrets_dir }}"
    users: "{{ ['operator'] if cluster_security == 'tls' else [] }}"
  register: crash_test_secrets
  run_once: true
