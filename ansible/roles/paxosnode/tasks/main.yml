---
# These tasks never restart a node, so they can run on all nodes in parallel. See also start.yml and restart.yml.
- name: Create the service account
  ansible.builtin.user:
    name: "{{ paxosnode_user }}"
    system: true
    shell: /usr/sbin/nologin
    home: /var/lib/paxosnode
    create_home: false

- name: Run node preflight checks
  ansible.builtin.import_tasks: preflight.yml
  tags: [clients] # must run before the release's command-line tools are activated

- name: Configure the node
  ansible.builtin.import_role:
    name: cluster
    tasks_from: files
  vars:
    cluster_files_description: the node's certificate, configuration and systemd unit
    cluster_files: "{{ paxosnode_directories + paxosnode_certificate + paxosnode_settings }}"
  when: not ansible_check_mode or cluster_machine.facts.unit.exists

- name: Reload systemd if the unit changed
  ansible.builtin.meta: flush_handlers
