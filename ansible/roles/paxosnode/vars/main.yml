---
paxosnode_as_user: "{{ ['runuser', '--user=' ~ paxosnode_user, '--'] if cluster_machine.facts.is_root else [] }}"
paxosnode_certificate_files: >-
  {{ (cluster_trust + [paxosnode_cert | basename, paxosnode_key | basename])
     | paxos.twisted.copy_files(cluster_secrets.path, cluster_node_certs, owner=paxosnode_user, group=paxosnode_user, mode='0400')
     + [cluster_node_certs] | product(cluster_obsolete_trust) | map('path_join') | paxos.twisted.absent_files
     if cluster_security == 'tls' else [] }}
paxosnode_config: "{{ cluster_config_content | from_yaml }}"
# A hash of the node's configuration, release and unit. It is stored in the process environment, so a rerun after an
# interrupted deployment can find the nodes that still need a restart. Peers are excluded from the hash because nodes learn
# about membership changes through the log.
paxosnode_deployment: >-
  {{ (paxosnode_config | combine({'nodes': paxosnode_config.nodes | selectattr('id', 'equalto', paxosnode_id | int)}) | to_json
      ~ lookup('ansible.builtin.template', 'paxosnode.service.j2', template_vars={'paxosnode_deployment': ''})) | hash('sha256') | truncate(16, true, '') }}
paxosnode_http: "http://{{ cluster_host.address | paxos.twisted.host_port(cluster_host.http_port) }}"
# All endpoints except the health checks require a client certificate.
paxosnode_api_url: "{{ paxosnode_http | replace('http:', 'https:', 1) if cluster_security == 'tls' else paxosnode_http }}"
paxosnode_cert: "{{ cluster_node_certs ~ '/node-' ~ paxosnode_id ~ '.crt' if cluster_security == 'tls' else '' }}"
paxosnode_key: "{{ paxosnode_cert | regex_replace('crt$', 'key') }}"
paxosnode_restore_marker: "{{ cluster_layout.state_dir }}/restoring"
# paxosctl recognizes an export by its suffix.
paxosnode_restore_copy: "{{ cluster_layout.state_dir }}/restoring{{ '.jsonl' if restore_backup.path.endswith('.jsonl') else '.copy' }}"
paxosnode_searches: >-
  {{ ansible_play_hosts | map('extract', hostvars, 'backup_found') + [paxosnode_controller_search | combine({'host': 'the controller'})] }}
# Ansible deletes its temporary directory when it exits.
paxosnode_fetch_dir: >-
  {{ backup_fetch_dir | expanduser | realpath if backup_fetch_dir else lookup('ansible.builtin.config', 'DEFAULT_LOCAL_TMP') ~ '/backups' }}
paxosnode_timestamp: "{{ now(utc=true, fmt='%Y%m%dT%H%M%SZ') }}"
# Whether the node starts from the data that its host had when it was inspected.
paxosnode_keeps_data: "{{ cluster_machine.facts.data.has_log and inventory_hostname not in restore_backup.replaced_hosts | default([]) }}"
