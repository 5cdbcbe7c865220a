---
- name: Write a certificate for whoever deploys
  ansible.builtin.copy:
    src: "{{ cluster_certs }}/{{ item }}"
    dest: "{{ cluster_client_certs }}/{{ item }}"
    owner: "{{ bankclient_user }}"
    group: root
    mode: "{{ '0400' if item is search('key') else '0444' }}"
  diff: false
  loop: "{{ ['ca.crt', 'operator.crt', 'operator.key'] + (['ca.revoked'] if (cluster_certs ~ '/ca.revoked') is exists else []) }}"
  when: cluster_security == 'tls'
