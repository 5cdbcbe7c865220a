---
# Internal variables derived from the inventory. Do not override them.
cluster_repository: "{{ '.' | repository_path }}"
cluster_config_content: "{{ lookup('ansible.builtin.template', cluster_repository ~ '/ansible/roles/cluster/templates/cluster.yml.j2') }}"
cluster_inventory_hosts: "{{ hostvars | cluster_hosts(groups['all']) }}"
cluster_inventory_nodes: "{{ groups['paxosnodes'] | cluster_nodes(cluster_inventory_hosts) }}"
cluster_unit: paxosnode.service
cluster_node_config: /etc/paxosnode/cluster.yml
cluster_node_certs: /etc/paxosnode/certs
cluster_node_data: /var/lib/paxosnode/data
cluster_client_config: /etc/paxos-twisted/cluster.yml
cluster_client_certs: /etc/paxos-twisted/certs
cluster_home: "{{ cluster_install_dir }}/{{ cluster_release.release }}"
# The client command: bankclient, kvclient, chatclient, auctionclient or paxosclient NAME.
cluster_client: >-
  {{ [cluster_application ~ 'client'] if cluster_application in ['bank', 'kv', 'chat', 'auction'] else ['paxosclient', cluster_application] }}
# The CA certificate and the revocation list, if there is one.
cluster_trust: "{{ ['ca.crt'] + (['ca.revoked'] if (cluster_cert_dir ~ '/ca.revoked') is exists else []) }}"
# IDs of the nodes that join an existing cluster with an empty data directory.
cluster_new_ids: >-
  {{ cluster_inventory_nodes | selectattr('host', 'in', paxosnode_init_hosts | default([]) + [replace_node | default('')]) | map(attribute='id') }}
