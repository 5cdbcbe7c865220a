---
- name: Copy the node's certificates and private key
  ansible.builtin.copy:
    src: "{{ cluster_cert_dir }}/{{ item }}"
    dest: "{{ cluster_node_certs }}/{{ item }}"
    owner: "{{ paxosnode_user }}"
    group: "{{ paxosnode_user }}"
    mode: "0400"
  loop: "{{ cluster_trust + [paxosnode_cert | basename, paxosnode_key | basename] }}"
  diff: false
  when: cluster_security == 'tls'
  notify: Sync the node's configuration to disk
