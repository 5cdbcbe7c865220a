"""State machine replication on Twisted, with tools for observability and fault injection.

Each layer imports only from those below it, which `.importlinter` enforces:

    server, cli                        a node's Twisted services, and `paxosctl`
    admin                              the client of the admin API
    observability, checker             metrics, traces and recordings; the linearizability checker
    config                             the cluster's configuration
    replica, storage, transport, apps  the driver around an engine; the log on disk; TLS; the applications
    consensus, api                     the engines, such as Multi-Paxos; what a custom application imports
    statemachine                       sessions, users, tables and snapshots of the replicated state
    protocol, security                 messages; certificates and tokens
    common                             types and limits

`consensus`, `statemachine` and `replica` perform no I/O, so the simulator runs the same code as a node. The algorithm
is in `consensus.multipaxos.replica`. The package `replica` is what every engine needs around it.

A deposit takes this way through a Multi-Paxos leader. `server.net.turn` sets the pace: a node first reads from all
sockets, and then acts on that input at once. On an idle node, steps 1 to 4 take one such turn, and steps 6 to 8
another.

1. `server.net.framing` reads the frame, and `server.clients.protocol` offers it to `server.clients.admission`.
2. Once the frame fits the budget, admission control has the protocol decode it, notes its connection in
   `server.clients.pending`, and passes it to `replica.driver` in a batch.
3. In `replica.requests`, `retries` drops what is already in the log, `request_handler` rejects what this node cannot
   accept, and `proposal_queue` makes a run of the rest. `consensus.multipaxos.replica` gives the run its slots, and
   outputs an Accept for the followers and a record of its own vote.
4. The driver sends the Accept through `server.peers`. `replica.durability.write_barrier` hands the record to `storage`,
   whose thread syncs it.
5. Each follower writes its vote in the same way, and answers once that is durable.
6. `consensus.multipaxos.learner` counts a quorum of durable votes, and the engine outputs the run as decided.
7. `replica.apply_queue` applies it to `statemachine.replicated_state`, which skips retries and calls
   `apps.bank.state_machine`.
8. `server.clients.pending` finds the connection, and sends the result.

The docstring of `server.etcd` follows a put to the point where it joins this way.
"""

__version__ = "0.7.0.dev0"
