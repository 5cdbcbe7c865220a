---
# Refuse to replace anything on the hosts with something older. A playbook that installs nothing from cluster_source,
# cluster_application_source or cluster_cert_dir names that variable in the list cluster_unused_sources.

- name: Check that the controller is not behind the hosts
  ansible.builtin.fail:
    msg: |-
      The hosts are ahead of this controller, probably because of another operator's changes. No changes were made.
      {% for rollback in cluster_refused %}
      - {{ rollback.hosts | join(', ') }}: {{ rollback.text }}
      {% endfor %}
      Update your sources and {{ cluster_secrets_dir }}.
      To go back on purpose, add -e confirm_older={{ cluster_rollbacks | map(attribute='kind') | unique | join(',') }}
  vars:
    cluster_public_files: >-
      {{ query('ansible.builtin.fileglob', *([cluster_secrets_dir] | product(['*.crt'] + cluster_revocation_files) | map('path_join'))) }}
    # Unlike a filter, the lookup decrypts.
    cluster_public_texts: "{{ dict(cluster_public_files | map('basename') | zip(query('ansible.builtin.file', *cluster_public_files))) }}"
    cluster_rollbacks: >-
      {{ (cluster_machines | paxos.twisted.certificate_rollbacks(cluster_public_texts, cluster_authorities) if cluster_compares_certificates else [])
         + cluster_machines | paxos.twisted.release_rollbacks(cluster_compared_sources) }}
    cluster_compares_certificates: "{{ cluster_security == 'tls' and 'cluster_cert_dir' not in cluster_unused_sources | default([]) }}"
    cluster_compared_sources: >-
      {{ cluster_sources | dict2items | rejectattr('key', 'in', cluster_unused_sources | default([]) + upgrade_named_sources | default([])) | items2dict }}
    cluster_refused: "{{ cluster_rollbacks | rejectattr('kind', 'in', (confirm_older | default('')).split(',')) }}"
  when: cluster_refused | length > 0
  run_once: true
