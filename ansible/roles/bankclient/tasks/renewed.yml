---
- name: Say where the services' certificates are
  ansible.builtin.debug:
    msg: "{{ bankclient_services_text }}"
  vars:
    bankclient_services_text: "{{ lookup('ansible.builtin.template', cluster_repository ~ '/ansible/roles/cluster/templates/services.txt.j2') | trim }}"
  when: cluster_secrets.services | default([]) + cluster_secrets.unlisted | default([]) != []
  run_once: true
