---
argument_specs:
  main:
    short_description: What a cluster is, and the programs that all its machines have.
    description:
      - Holds the settings that nodes, clients and the monitoring share; other roles depend on it.
      - Its other entry points check the inventory and the machines, build the release, and install it.
    options:
      cluster_name:
        type: str
        description: Name of the cluster. Nodes and clients of two clusters never talk to each other.
      cluster_application:
        type: str
        description: What is replicated. The name of a folder in paxos_twisted/apps, such as bank, kv, chat or auction.
      cluster_engine:
        type: str
        choices: [epaxos, multipaxos, primary-backup]
        description: How the replicas agree.
      cluster_profile:
        type: str
        choices: [default, lab]
        description: Where alpha and the detector's policy come from (docs/configuration.md).
      cluster_alpha:
        type: int
        description: Slots that may be open above the last one up to which all are decided. Left out means as the profile says.
      cluster_detector:
        type: dict
        description: Keys policy, heartbeat, delay, delta of docs/configuration.md.
      cluster_timeouts:
        type: dict
        description: Keys phase1, phase2, catch_up, disk_slow of docs/configuration.md.
      cluster_multipaxos:
        type: dict
        description: Key thrifty of docs/configuration.md, for the engine multipaxos.
      cluster_epaxos:
        type: dict
        description: Keys thrifty, answer, recover, hold of docs/configuration.md, for the engine epaxos.
      cluster_primary_backup:
        type: dict
        description: Key mode of docs/configuration.md, for the engine primary-backup.
      cluster_snapshot_every:
        type: int
        description: Slots between two snapshots.
      cluster_session_expiry:
        type: int
        description: Slots of silence after which a client session is forgotten.
      cluster_state_mib:
        type: int
        description: What the application's state may count for, in MiB.
      cluster_reads_take_slots:
        type: bool
        description: Whether reads go through the log like writes. Left out means as the profile says.
      cluster_port:
        type: int
        description: Port for peers and clients.
      cluster_http_port:
        type: int
        description: Port for metrics, health, status and orders.
      cluster_pages:
        type: str
        choices: [closed, open]
        description: Whether the HTTP pages that only show something answer everybody. By default they do not.
      cluster_security:
        type: str
        choices: [tls, clear]
        description: Whether connections are encrypted, and nodes and clients show certificates.
      cluster_certs:
        type: path
        description: >-
          Folder on the controller with the cluster's certificates, and the key that signs them. Made at the first deploy;
          keep it.
      cluster_source:
        type: path
        description: The tree that the programs are built from, e.g. one with a seeded bug. Default is this repository.
      cluster_build_dir:
        type: path
        description: Where the controller keeps what it has built.
      cluster_install_dir:
        type: path
        description: Where machines keep the programs, one folder for each release.
      cluster_load:
        type: bool
        description: >-
          Playbooks that change a running cluster run a bench meanwhile, and fail if one of its commands does. It writes at
          random, in a bank to the accounts 0 to 1000. So it is not for a cluster with real data.
