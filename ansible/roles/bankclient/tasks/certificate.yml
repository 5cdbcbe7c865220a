---
- name: Copy the operator's certificates and private key
  ansible.builtin.copy:
    src: "{{ cluster_cert_dir }}/{{ item }}"
    dest: "{{ cluster_client_certs }}/{{ item }}"
    owner: "{{ bankclient_user }}"
    group: root
    mode: "{{ '0400' if item == 'operator.key' else '0444' }}"
  loop: "{{ cluster_trust + ['operator.crt', 'operator.key'] }}"
  diff: false
  when: cluster_security == 'tls'
