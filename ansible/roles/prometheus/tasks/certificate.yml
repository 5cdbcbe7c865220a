---
# renew.yml enters the role here. On a first deployment, main.yml has already run the checks.
- name: Run the preflight checks
  ansible.builtin.include_tasks: preflight.yml
  when: prometheus_inspection is not defined

- name: Prepare the certificates, unless the preflight checks have
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: secrets
  vars:
    cluster_needs_prometheus: true
  when: cluster_security == 'tls' and (cluster_secrets is not defined or (cluster_secrets.path ~ '/prometheus.crt') is not file)

# Prometheus picks up a renewed certificate without a reload.
- name: Copy the certificates and the private key
  paxos.twisted.paxos_files:
    files: >-
      {{ [{'path': prometheus_directory ~ '/certs', 'state': 'directory', 'group': prometheus_group, 'mode': '0750'}]
         + ['ca.crt', 'prometheus.crt', 'prometheus.key']
           | paxos.twisted.copy_files(cluster_secrets.path, prometheus_directory ~ '/certs', group=prometheus_group, mode='0440') }}
  when: cluster_security == 'tls'
