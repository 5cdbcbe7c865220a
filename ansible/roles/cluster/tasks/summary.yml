---
- name: Write the controller's client configuration
  paxos_files:
    files: >-
      {{ [{'path': cluster_controller_config, 'content': cluster_config_content}]
         + ((cluster_trust + ['operator.crt', 'operator.key']) | link_files('../..', cluster_controller_config | dirname ~ '/certs')
            if cluster_security == 'tls' else []) }}
  become: false
  delegate_to: localhost
  run_once: true

- name: Show the deployment summary
  ansible.builtin.debug:
    msg: "{{ lookup('ansible.builtin.template', 'summary.txt.j2') | trim }}"
  run_once: true
