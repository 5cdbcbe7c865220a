---
# What follows from the inventory. Not to be set.
cluster_hosts_known: "{{ hostvars | cluster_hosts(groups['all']) }}"
cluster_nodes_known: "{{ groups['paxosnodes'] | cluster_nodes(cluster_hosts_known) }}"
cluster_unit: paxosnode.service
cluster_node_config: /etc/paxosnode/cluster.yml
cluster_node_certs: /etc/paxosnode/certs
cluster_node_data: /var/lib/paxosnode/data
cluster_client_config: /etc/paxos-twisted/cluster.yml
cluster_client_certs: /etc/paxos-twisted/certs
cluster_home: "{{ cluster_install_dir }}/{{ cluster_release.release }}"
# What its clients type: bankclient, kvclient, chatclient, auctionclient, or paxosclient NAME.
cluster_client: >-
  {{ [cluster_application ~ 'client'] if cluster_application in ['bank', 'kv', 'chat', 'auction'] else ['paxosclient', cluster_application] }}
# The files of cluster_certs that tell whom to trust.
cluster_trust: "{{ ['ca.crt'] + (['ca.revoked'] if (cluster_certs ~ '/ca.revoked') is exists else []) }}"
# The ids of nodes that begin with an empty disk, although others have data.
cluster_anew: >-
  {{ cluster_nodes_known | selectattr('host', 'in', paxosnode_first_start | default([]) + [replace_node | default('')]) | map(attribute='id') }}
