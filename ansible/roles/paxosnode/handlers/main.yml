---
- name: Reload systemd
  ansible.builtin.systemd_service:
    daemon_reload: true

# The copy and template modules do not call fsync, and the node must be able to start after a power loss.
- name: Sync the node's configuration to disk
  ansible.builtin.command:
    argv: [sync, --file-system, "{{ cluster_node_config }}"]
  changed_when: false
