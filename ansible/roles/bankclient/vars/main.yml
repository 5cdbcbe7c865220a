---
# What a client asks to see whether it is served. Nothing is changed by it, and an empty store has an answer, too.
bankclient_questions:
  bank: [balance, "0"]
  kv: [list, deploy]
  chat: [rooms]
  auction: [auctions]
bankclient_certificate: >-
  {{ (cluster_trust + ['operator.crt']) | copies(cluster_certs, cluster_client_certs, owner=bankclient_user, mode='0444')
     + ['operator.key'] | copies(cluster_certs, cluster_client_certs, owner=bankclient_user, mode='0400')
     if cluster_security == 'tls' else [] }}
bankclient_folders:
  - {path: "{{ cluster_client_config | dirname }}"}
  - {path: "{{ cluster_client_certs }}"}
bankclient_settings:
  - path: "{{ cluster_client_config }}"
    content: "{{ lookup('ansible.builtin.template', 'roles/cluster/templates/cluster.yml.j2') }}"
    validate: "{{ cluster_home }}/bin/paxosctl config check %s --as {{ cluster_client_config }}"
  - path: /etc/profile.d/paxos-twisted.sh
    content: |
      export PAXOS_CONFIG={{ cluster_client_config }}
