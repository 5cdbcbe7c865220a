---
# What may be done to all nodes at once: nothing here restarts a node. See start.yml and restart.yml.
- name: Make the node's user
  ansible.builtin.user:
    name: "{{ paxosnode_user }}"
    system: true
    shell: /usr/sbin/nologin
    home: /var/lib/paxosnode
    create_home: false

- name: Preflight
  ansible.builtin.import_tasks: preflight.yml
  tags: [clients] # it comes before the commands of a release are used

- name: Write its certificate, its configuration and its unit
  ansible.builtin.import_role:
    name: cluster
    tasks_from: files
  vars:
    cluster_files: "{{ paxosnode_folders + paxosnode_certificate + paxosnode_settings }}"
  when: not ansible_check_mode or cluster_machine.facts.unit.exists

- name: Reload systemd if its unit has changed
  ansible.builtin.meta: flush_handlers
