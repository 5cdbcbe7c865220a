---
- name: Refuse to start a second set of secrets
  ansible.builtin.fail:
    msg: |-
      {{ cluster_secrets_dir }} has no secrets, but another default location has some for a cluster {{ cluster_name }}. No changes were made.
      If they belong to this deployment, move them:
      {% for move in cluster_moves.values() %}
      {{ move }}
      {% endfor %}
      Otherwise, choose another cluster_name, or move them to their own deployment.
  when: cluster_deployment_dir | length > 0 and 'secrets' in cluster_moves
  run_once: true

# An inventory is usually in a Git repository, where `git add` would pick up the keys and the backups beside it.
- name: Keep the deployment's files out of Git
  paxos.twisted.paxos_files:
    files:
      - {path: "{{ cluster_deployment.hidden }}", state: directory, mode: "0700"}
      - {path: "{{ cluster_deployment.hidden }}/.gitignore", content: "*\n"}
  changed_when: false
  run_once: true
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  when: cluster_deployment.hidden | paxos.twisted.needs_gitignore
