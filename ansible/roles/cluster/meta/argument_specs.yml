---
argument_specs:
  # Under main, Ansible would repeat the validation for every role that depends on this one.
  inventory:
    short_description: Shared cluster settings, preflight checks and software installation
    description:
      - Defines the settings shared by nodes, clients and monitoring. The other roles depend on it.
      - Its other entry points validate the inventory and the hosts, and build and install the release.
    options:
      cluster_name:
        type: str
        description: Cluster name, from which units, paths and default ports derive. Nodes reject peers and clients that use a different name.
      cluster_application:
        type: str
        description: Application to replicate, such as bank, kv, chat, auction, etcd, or a custom one's name or dotted module.
      cluster_application_source:
        type: str
        description: >-
          Path of a custom application on the controller: a Python file, a package directory, a
          project directory with a pyproject.toml, or a wheel. The dependencies that a project or wheel declares are downloaded.
      cluster_engine:
        type: str
        choices: [epaxos, multipaxos, primary-backup]
        description: Replication protocol.
      cluster_profile:
        type: str
        choices: [default, lab]
        description: Preset that provides the defaults for alpha, leader election and the read mode. See `paxosctl guide configuration`.
      cluster_alpha:
        type: int
        description: Maximum number of slots in flight beyond the decided prefix. The default depends on the profile.
      cluster_failure_detector:
        type: dict
        description: Failure detector settings (heartbeat_interval, timeout, timeout_increment). See `paxosctl guide configuration`.
      cluster_timeouts:
        type: dict
        description: Timeouts (phase1, phase2, catch_up, disk_slow). See `paxosctl guide configuration`.
      cluster_multipaxos:
        type: dict
        description: Multi-Paxos settings (thrifty). See `paxosctl guide configuration`.
      cluster_epaxos:
        type: dict
        description: EPaxos settings (thrifty, retransmit_timeout, recovery_timeout, execution_stall_timeout). See `paxosctl guide configuration`.
      cluster_primary_backup:
        type: dict
        description: Primary-backup settings (mode). See `paxosctl guide configuration`.
      cluster_snapshot_interval_slots:
        type: int
        description: Number of slots between snapshots.
      cluster_session_ttl_slots:
        type: int
        description: Initial number of slots after which an idle client session expires.
      cluster_state_quota_mib:
        type: int
        description: Initial size limit for the application state, in MiB.
      cluster_read_mode:
        type: str
        choices: [read-index, log]
        description: Whether reads use ReadIndex or go through the log like writes. The default depends on the profile.
      cluster_base_port:
        type: raw
        description: >-
          The cluster uses the eight ports after this one. With auto, a deployed cluster keeps its ports, and a new one derives
          them from its name and, without root, its user. With standard, it uses 7101, 7201, 2379 and so on.
      cluster_port:
        type: int
        description: TCP port for peer and client connections.
      cluster_http_port:
        type: int
        description: TCP port for metrics, health checks, status and the admin API.
      cluster_etcd_port:
        type: int
        description: TCP port for etcd clients. Only the etcd application uses it.
      cluster_leader_election:
        type: str
        choices: [sticky, monarchical]
        description: Whether a healthy leader stays (sticky) or the highest ID leads (monarchical). The default depends on the profile.
      cluster_http_anonymous_read:
        type: bool
        description: Whether read-only HTTP endpoints are accessible without authentication. The default is false.
      cluster_grafana_url:
        type: str
        description: URL of the Grafana server that the web UI links to.
      cluster_tunnel_port:
        type: int
        description: First of up to 20 ports that the printed SSH tunnel uses on the controller. The default derives from the name and base port.
      cluster_monitoring_loopback:
        type: bool
        description: Whether Grafana, like Prometheus, listens only on 127.0.0.1. The printed SSH tunnel then encrypts its logins.
      cluster_security:
        type: str
        choices: [tls, plaintext]
        description: Whether connections use mutual TLS or unauthenticated plaintext.
      cluster_tls_extra_names:
        type: list
        elements: str
        description: >-
          Host names and IP addresses that node certificates list besides the node's address, such as that of a load balancer.
          etcd clients verify them.
      cluster_deployment_dir:
        type: path
        description: >-
          Directory on the controller for the deployment's secrets/, backups/ and reports/, which you must keep out of Git. A relative
          path starts in the inventory's directory, and those of this role's other variables start here. The default is .paxos beside the
          inventory. An inventory in a clone uses that clone's ansible/.secrets, backups and reports.
      cluster_cert_dir:
        type: path
        description: >-
          Directory on the controller that holds the certificates and private keys, including the CA key. The first
          deployment creates it. Back it up and keep it private. Its files may be encrypted with Ansible Vault.
      cluster_services:
        type: list
        elements: raw
        description: >-
          The services, or people, that get a user and a certificate. Each entry has a `name` and a list of `permissions`. An
          entry that is only a name leaves the permissions to paxosctl. Removing an entry deletes nothing.
      cluster_source:
        type: path
        description: Source tree to build the release from. By default, the installed package or the clone that has this role is deployed.
      cluster_extra_wheels:
        type: list
        elements: path
        description: >-
          Wheel files on the controller to install with the release. Include any dependencies that neither this project
          nor cluster_application_source declares, because the hosts use no package index.
      cluster_build_dir:
        type: path
        description: Directory on the controller that caches wheels. It is safe to delete.
      cluster_install_dir:
        type: path
        description: Directory on the hosts in which the cluster creates its installation directory.
      cluster_user_root:
        type: path
        description: Without root, the directory on the hosts in which each cluster gets a private subdirectory.
      cluster_data_root:
        type: path
        description: >-
          Directory on the hosts in which the cluster creates its data directories. The default is /var/lib with root, and the
          cluster's private directory otherwise. The host must not clean it. To change it later, see `paxosctl guide deployment`.
      cluster_trusted_accounts:
        type: list
        elements: str
        description: Other users and groups that may own, or write to, the parents of the cluster's directories and programs on the hosts.
      cluster_check_ports:
        type: bool
        description: Whether the preflight checks require that the hosts can reach each other's ports.
      cluster_foreign_variables:
        type: list
        elements: str
        description: >-
          Names of other roles' variables that resemble those of these roles, and should not be reported as misspelled. A name may
          contain wildcards, as in prometheus_web_*.
      cluster_allow_network_storage:
        type: bool
        description: Whether a node's log may be on a network file system, where replicas fail together and fsync may be unreliable.
      cluster_allow_temporary_storage:
        type: bool
        description: Whether a node's log and the backups may be in a directory that the host cleans or loses, such as /var/tmp or a tmpfs.
      cluster_python_archive:
        type: str
        description: >-
          URL, or path on the controller, of a tar archive with a relocatable Python 3.15, for a controller that cannot reach conda-forge.
          By default, nodes and clients run the interpreter that requirements/python.json locks.
      cluster_python_checksum:
        type: str
        description: Checksum of cluster_python_archive, in the form sha256:DIGEST. For an HTTPS URL, the default is the SHA256SUMS file next to it.
      cluster_test_load_enabled:
        type: bool
        description: >-
          Whether to run a benchmark during maintenance playbooks and fail if any request fails. It leaves real data alone, except
          with the lab profile's bank. For a custom application, it needs an empty cluster or -e confirm_load=CLUSTER_NAME.
