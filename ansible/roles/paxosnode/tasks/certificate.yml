---
- name: Write its certificate
  ansible.builtin.copy:
    src: "{{ cluster_certs }}/{{ item }}"
    dest: "{{ cluster_node_certs }}/{{ item }}"
    owner: "{{ paxosnode_user }}"
    group: "{{ paxosnode_user }}"
    mode: "0400"
  diff: false
  loop: [ca.crt, ca.revoked, "node-{{ paxosnode_id }}.crt", "node-{{ paxosnode_id }}.key"]
  when: cluster_security == 'tls' and (item != 'ca.revoked' or (cluster_certs ~ '/ca.revoked') is exists)
