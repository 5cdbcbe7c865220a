---
cluster_name: lab
cluster_application: bank
cluster_engine: multipaxos
cluster_profile: default
cluster_detector: {}
cluster_timeouts: {}
cluster_multipaxos: {}
cluster_epaxos: {}
cluster_primary_backup: {}
cluster_snapshot_every: 100000
cluster_session_expiry: 10000000
cluster_state_mib: 512
cluster_port: 7101
cluster_http_port: 7201
cluster_security: tls
cluster_certs: "{{ cluster_repository }}/ansible/.secrets/{{ inventory_dir | basename }}-{{ cluster_name }}"
cluster_source: "{{ cluster_repository }}"
cluster_build_dir: "{{ cluster_repository }}/ansible/.build"
cluster_install_dir: /opt/paxos-twisted
cluster_load: false
