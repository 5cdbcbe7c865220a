---
# Restore the backup into the data directory that paxosnode_restore_config names. The caller removes paxosnode_restore_copy.

- name: Copy the backup to the host
  ansible.builtin.copy:
    src: "{{ restore_backup.path }}"
    dest: "{{ paxosnode_restore_copy }}"
    owner: "{{ paxosnode_user }}"
    mode: "0600"
    decrypt: false
  diff: false # the backup contains application data and password hashes

- name: Create a data directory from the backup
  ansible.builtin.command:
    argv: >-
      {{ paxosnode_as_user
         + [cluster_home ~ '/bin/paxosctl', '--config', paxosnode_restore_config, 'restore', paxosnode_restore_copy, paxosnode_id | string]
         + (['--revocations', cluster_node_certs ~ '/ca.cutoffs'] if cluster_security == 'tls' and 'ca.cutoffs' in cluster_trust else []) }}
  register: paxosnode_restored
  changed_when: true
