---
argument_specs:
  main:
    short_description: A node of the cluster.
    description:
      - Installs the node's user, configuration and service, and starts it. Nodes are restarted one at a time, and only while all others are ready.
    options:
      paxosnode_id:
        type: int
        required: true
        description: The node's number, from 1 to 999. It keeps it for ever.
      paxosnode_user:
        type: str
        description: Who it runs as.
      paxosnode_log_level:
        type: str
        choices: [debug, info, warn, error, critical]
        description: From which level on it logs.
      paxosnode_json_log:
        type: bool
        description: Log one JSON object a line, for programs, instead of lines for people.
      paxosnode_watchdog:
        type: str
        description: A reactor that is blocked for longer is killed and started again. A systemd time span.
      paxosnode_memory_max:
        type: str
        description: Memory beyond which the node is killed and started again. Of systemd, e.g. 1G.
      paxosnode_ready_timeout:
        type: int
        description: Seconds that a node may take after a start until it is ready and has caught up, and a change of members.
      paxosnode_first_start:
        type: list
        elements: str
        description: Hosts that begin with an empty disk although others have data. Say it on the command line only.
      paxosnode_backup:
        type: str
        description: A backup on the controller, with which a new cluster begins. Say it on the command line only.
