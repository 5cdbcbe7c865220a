---
argument_specs:
  main:
    short_description: Configure and run a cluster node
    description:
      - Creates the service account, configuration and systemd unit. Other entry points start, restart and verify the node.
    options:
      paxosnode_id:
        type: int
        required: true
        description: Unique node ID, from 1 to 999. It must never change.
      paxosnode_address:
        type: str
        description: >-
          IP address or name on which the host's services listen, and at which the other hosts reach them. It also applies to
          hosts that run no node. The default is ansible_host.
      paxosnode_user:
        type: str
        description: With root, the system account that runs the node. By default, each cluster has its own.
      paxosnode_log_level:
        type: str
        choices: [debug, info, warn, error, critical]
        description: Minimum log level.
      paxosnode_json_log:
        type: bool
        description: Whether to log JSON Lines instead of plain text.
      paxosnode_watchdog:
        type: str
        description: How long the reactor may be blocked before systemd restarts the node, as a systemd time span.
      paxosnode_memory_max:
        type: str
        description: >-
          Memory limit (systemd's MemoryMax), such as 4G. The node is killed and restarted if it exceeds the limit.
          The playbooks warn if it is too low for the state quota.
      paxosnode_ready_timeout:
        type: int
        description: Time to wait for a node to become ready and catch up, or for a membership change, in seconds.
      paxosnode_init_hosts:
        type: list
        elements: str
        description: Hosts that may join an existing cluster with an empty data directory. Set it only on the command line.
      paxosnode_restore_from:
        type: str
        description: A backup or export on the controller for restore.yml, which otherwise takes the newest backup. Set it only on the command line.
