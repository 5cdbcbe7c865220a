---
# Refuse to replace anything on the hosts with something older. A playbook that installs no release sets
# cluster_installs_release to false.

- name: Check that the controller is not behind the hosts
  ansible.builtin.fail:
    msg: |-
      The hosts are ahead of this controller, probably because of another operator's changes. No changes were made.
      {% for rollback in cluster_refused %}
      - {{ rollback.hosts | join(', ') }}: {{ rollback.text }}
      {% endfor %}
      Update this checkout and {{ cluster_secrets_dir }}.
      To go back on purpose, add -e confirm_older={{ cluster_rollbacks | map(attribute='kind') | unique | join(',') }}
  vars:
    cluster_public_files: "{{ query('ansible.builtin.fileglob', cluster_secrets_dir ~ '/*.crt', cluster_secrets_dir ~ '/ca.revoked') }}"
    # Unlike a filter, the lookup decrypts.
    cluster_public_texts: "{{ dict(cluster_public_files | map('basename') | zip(query('ansible.builtin.file', *cluster_public_files))) }}"
    cluster_rollbacks: >-
      {{ (cluster_machines | certificate_rollbacks(cluster_public_texts, cluster_authorities) if cluster_security == 'tls' else [])
         + (cluster_machines | release_rollbacks(cluster_source_dir)
            if cluster_installs_release | default(true) and not upgrade_names_source | default(false) else []) }}
    cluster_refused: "{{ cluster_rollbacks | rejectattr('kind', 'in', (confirm_older | default('')).split(',')) }}"
  when: cluster_refused | length > 0
  run_once: true
