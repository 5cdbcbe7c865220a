---
# A read request for each application that also succeeds on empty state.
bankclient_probe_commands:
  bank: [balance, "0"]
  kv: [list, deploy]
  chat: [rooms]
  auction: [auctions]
bankclient_certificate: >-
  {{ (cluster_trust + ['operator.crt']) | copies(cluster_cert_dir, cluster_client_certs, owner=bankclient_user, mode='0444')
     + ['operator.key'] | copies(cluster_cert_dir, cluster_client_certs, owner=bankclient_user, mode='0400')
     if cluster_security == 'tls' else [] }}
bankclient_directories:
  - {path: "{{ cluster_client_config | dirname }}"}
  - {path: "{{ cluster_client_certs }}"}
bankclient_settings:
  - path: "{{ cluster_client_config }}"
    content: |
      {{ cluster_config_content | trim }}
      bench_metrics_port: {{ bankclient_metrics_port }}
    validate: "{{ cluster_home }}/bin/paxosctl config check %s --as {{ cluster_client_config }}"
  - path: /etc/profile.d/paxos-twisted.sh
    content: |
      export PAXOS_CONFIG={{ cluster_client_config }}
