---
paxosnode_unit_file: /etc/systemd/system/{{ cluster_unit }}
# A hash of the node's configuration, release and unit. It is stored in the process environment, so a rerun after an
# interrupted deployment can find the nodes that still need a restart. Peers are excluded from the hash because nodes learn
# about membership changes through the log.
paxosnode_deployment: >-
  {{ (cluster_config_content | regex_replace('  - {id: (?!' ~ paxosnode_id ~ ',).*\n', '')
      ~ lookup('ansible.builtin.template', 'paxosnode.service.j2', template_vars={'paxosnode_deployment': ''})) | hash('sha256') | truncate(16, true, '') }}
paxosnode_http: "http://{{ cluster_inventory_nodes | selectattr('host', 'equalto', inventory_hostname) | map(attribute='http') | first }}"
# All endpoints except the health checks require a client certificate.
paxosnode_api_url: "{{ paxosnode_http | replace('http:', 'https:', 1) if cluster_security == 'tls' else paxosnode_http }}"
paxosnode_cert: "{{ cluster_node_certs ~ '/node-' ~ paxosnode_id ~ '.crt' if cluster_security == 'tls' else '' }}"
paxosnode_key: "{{ paxosnode_cert | regex_replace('crt$', 'key') }}"
