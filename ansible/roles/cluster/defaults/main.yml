---
cluster_name: lab
cluster_application: bank
cluster_application_source: ""
cluster_engine: multipaxos
cluster_profile: default
cluster_failure_detector: {}
cluster_timeouts: {}
cluster_multipaxos: {}
cluster_epaxos: {}
cluster_primary_backup: {}
cluster_snapshot_interval_slots: 100000
cluster_session_ttl_slots: 10000000
cluster_state_quota_mib: 512
cluster_base_port: auto
cluster_tunnel_port: "{{ 15000 | random(start=10000, step=20, seed=cluster_name ~ cluster_host.base_port) }}"
cluster_monitoring_loopback: false
cluster_security: tls
cluster_deployment_dir: ""
cluster_cert_dir: "{{ cluster_deployment.secrets }}"
cluster_services: []
cluster_source: "{{ cluster_project_dir }}"
cluster_extra_wheels: []
cluster_build_dir: "{{ 'cache' | paxos.twisted.project_path }}"
cluster_install_dir: ""
cluster_user_root: ~/.local/state/paxos-twisted
cluster_data_root: ""
cluster_trusted_accounts: []
cluster_check_ports: true
cluster_allow_network_storage: false
cluster_allow_temporary_storage: false
cluster_python_archive: ""
cluster_python_checksum: "{{ 'sha256:' ~ cluster_python_archive | dirname ~ '/SHA256SUMS' if cluster_python_archive is match('https://') else '' }}"
cluster_test_load_enabled: false
