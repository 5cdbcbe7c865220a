---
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
