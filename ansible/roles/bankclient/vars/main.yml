---
# A read request for each application that also succeeds on empty state.
bankclient_probe_commands:
  bank: [balance, "0"]
  kv: [list, deploy]
  chat: [rooms]
  auction: [auctions]
bankclient_certificate_files: >-
  {{ (cluster_trust + ['operator.crt']) | paxos.twisted.copy_files(cluster_secrets.path, cluster_client_certs, owner=bankclient_user, mode='0444')
     + ['operator.key'] | paxos.twisted.copy_files(cluster_secrets.path, cluster_client_certs, owner=bankclient_user, mode='0400')
     + [cluster_client_certs] | product(cluster_obsolete_trust) | map('path_join') | paxos.twisted.absent_files
     if cluster_security == 'tls' else [] }}
