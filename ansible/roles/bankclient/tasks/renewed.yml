---
- name: Say where the services' certificates are
  paxos.twisted.paxos_show:
    msg: "{{ bankclient_services_text }}"
  vars:
    bankclient_services_text: "{{ lookup('ansible.builtin.template', cluster_role_dir ~ '/templates/services.txt.j2') | trim }}"
  when: cluster_secrets.services | default([]) + cluster_secrets.unlisted | default([]) != []
  run_once: true

- name: Name the services that are not deployed yet
  ansible.builtin.debug:
    msg: "{{ bankclient_new_services | join(', ') }} had no certificate. Run deploy.yml to create the users of new services."
  vars:
    bankclient_new_services: >-
      {{ cluster_secrets.services | default([]) | map(attribute='name')
         | reject('in', cluster_secrets.replaced | default([]) | map('splitext') | map('first')) }}
  when: bankclient_new_services | length > 0
  run_once: true
