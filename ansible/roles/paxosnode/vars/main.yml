---
paxosnode_unit_file: /etc/systemd/system/{{ cluster_unit }}
# What a running node was started from: settings, program and unit. It stands in the environment of the process,
# so that an interrupted deploy knows which nodes it has not restarted yet. The other nodes are not part of it:
# a node hears of new members from the cluster.
paxosnode_deployment: >-
  {{ (lookup('ansible.builtin.template', 'roles/cluster/templates/cluster.yml.j2') | regex_replace('  - {id: (?!' ~ paxosnode_id ~ ',).*\n', '')
      ~ lookup('ansible.builtin.template', 'paxosnode.service.j2', template_vars={'paxosnode_deployment': ''})) | hash('sha256') | truncate(16, true, '') }}
paxosnode_http: "http://{{ cluster_nodes_known | selectattr('host', 'equalto', inventory_hostname) | map(attribute='http') | first }}"
# All pages but /readyz and /livez want to know who asks.
paxosnode_pages: "{{ paxosnode_http | replace('http:', 'https:', 1) if cluster_security == 'tls' else paxosnode_http }}"
paxosnode_cert: "{{ cluster_node_certs ~ '/node-' ~ paxosnode_id ~ '.crt' if cluster_security == 'tls' else '' }}"
paxosnode_key: "{{ paxosnode_cert | regex_replace('crt$', 'key') }}"
paxosnode_folders:
  - {path: "{{ cluster_node_config | dirname }}", group: "{{ paxosnode_user }}", mode: "0750"}
  - {path: "{{ cluster_node_certs }}", group: "{{ paxosnode_user }}", mode: "0750"}
  - {path: "{{ cluster_node_data | dirname }}", owner: "{{ paxosnode_user }}", group: "{{ paxosnode_user }}", mode: "0750"}
paxosnode_certificate: >-
  {{ (cluster_trust + ['node-%s.crt' % paxosnode_id, 'node-%s.key' % paxosnode_id] if cluster_security == 'tls' else [])
     | copies(cluster_certs, cluster_node_certs, owner=paxosnode_user, group=paxosnode_user, mode='0400') }}
paxosnode_settings:
  - path: "{{ cluster_node_config }}"
    content: "{{ lookup('ansible.builtin.template', 'roles/cluster/templates/cluster.yml.j2') }}"
    group: "{{ paxosnode_user }}"
    mode: "0640"
    validate: "{{ cluster_home }}/bin/paxosctl config check %s --as {{ cluster_node_config }}"
  - path: "{{ paxosnode_unit_file }}"
    content: "{{ lookup('ansible.builtin.template', 'paxosnode.service.j2') }}"
    validate: >-
      sh -c 'd=$(mktemp -d) && cp %s $d/{{ cluster_unit }} && systemd-analyze verify $d/{{ cluster_unit }}; r=$?; rm -r $d; exit $r'
    notify: Reload systemd
