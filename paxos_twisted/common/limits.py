"""Resource limits, with the rationale for each and the behavior when it is reached.

Relations between limits are asserted at import time, so an inconsistent change fails at startup.
"""

from typing import Final

import msgspec

ALPHA_MAX: Final = 65_536
"""Maximum number of in-flight slots above `adu`."""

LOG_SCALE_MAX: Final = 8
"""Maximum factor by which a large state extends the snapshot interval. It bounds the log's memory."""


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """Per-node limits on memory, message sizes and work per reactor turn.

    The simulator uses smaller values, so that a few hundred commands exercise code that a production node reaches only
    after millions.
    """

    frame_bytes: int = 20 * 1024 * 1024
    """Maximum size of a peer frame. A larger frame closes the connection."""
    run_bytes: int = 1024 * 1024
    """Maximum size of the run of commands in one Accept. A larger command gets a run of its own."""
    window_bytes: int = 8 * 1024 * 1024
    """Maximum total size of a leader's proposed but undecided commands. This also bounds a Promise."""
    unapplied_bytes: int = 12 * 1024 * 1024
    """Maximum total size of the commands that a lagging node keeps but cannot apply yet.

    Above it, the node votes only for the next slot that it needs. This ensures that all its votes fit in one Promise.
    """
    catch_up_bytes: int = 1024 * 1024
    """Target size of a catch-up reply. The last run may exceed it."""
    candidate_lag_slots: int = 10_000
    """Lag at which an acceptor requires a candidate to catch up first, which keeps promises small."""
    decisions_buffered: int = 2 * ALPHA_MAX
    """Maximum number of decided slots buffered after a gap. The rest are dropped and refetched by catch-up."""
    proposals: int = 100_000
    """Maximum number of queued and in-flight commands.

    At half this number the node stops reading from clients. Above it, requests are rejected.
    """
    inflight_cost: int = 1024
    """Admission budget: the maximum total cost of commands that were admitted but not yet applied.

    This bounds the queuing delay to about 10 ms. The unit is a typical command (about 10 µs); see `StateMachine.cost`.
    """
    throttled_cost_per_tick: int = 8
    """Budget per tick for cheap requests while clients are throttled for a node that is catching up.

    The resulting write rate is less than half the rate that `min_transfer_bytes` requires of that node.
    """
    turn_budget_s: float = 0.005
    """Time after which a reactor turn applies no further command, so that heartbeats and other I/O are not starved."""
    batch_cost: int = 512
    """Maximum total cost of the operations that are executed before their replies are encoded.

    The clock cannot replace this limit: reading a large value takes no time, but encoding hundreds of them does.
    """
    replay_budget_s: float = 4.0
    """Time spent applying commands after which a snapshot is due, because a restart would have to repeat that work.

    With the commands that are applied while the snapshot is written, a replay stays below ten seconds. See
    `SnapshotWriter.is_replay_too_long` for a large state.
    """
    writes_queued_bytes: int = 128 * 1024 * 1024
    """Maximum size of the disk write queue. The node stops voting and proposing before it is reached."""
    log_retention_bytes: int = 64 * 1024 * 1024
    """Size of the log retained before the latest snapshot, in memory and on disk, for lagging followers."""
    log_retention_slots: int = 10_000
    """Number of slots retained before the latest snapshot for lagging followers."""
    truncate_rows: int = 256
    """Maximum number of compacted log rows deleted per commit, which bounds commit latency."""
    min_transfer_bytes: int = 2 * 1024 * 1024
    """Bytes that a catching-up peer must fetch every few seconds for clients to be throttled on its behalf."""
    snapshot_backoff_ms: int = 1000
    """Base delay before retrying an aborted snapshot. It is scaled by the node ID to stagger retries."""
    large_snapshot_bytes: int = 96 * 1024 * 1024
    """Snapshot size above which the interval between snapshots grows in proportion. See `compute_log_scale`."""
    chunk_bytes: int = 64 * 1024
    """Target size of a snapshot chunk: a few thousand rows, which take a few milliseconds to encode."""
    hash_checkpoint_interval_ms: int = 60_000
    """Minimum time between comparisons of the replicas' states under continuous load."""
    shard_rows: int = 1024
    """Rows per shard of an application table. A shard is the unit of copy-on-write during a snapshot."""
    state_quota_mib: float = 512
    """Default quota for the application state.

    A node needs 3 GiB of memory for the default (see `estimate_memory_mib`), and two snapshots coexist on disk.
    """
    session_window: int = 1024
    """Maximum number of unacknowledged requests per session, and thus of results cached for deduplication.

    This bounds a session's snapshot row, which cannot be split: about 100 KB with the bank's largest results.
    """
    sessions_per_shard: int = 128
    """Maximum number of sessions per shard, or about 130,000 in total.

    Above it, the least recently active session in the newer half is evicted, and its later requests are rejected.
    """
    session_bytes: int = 256 * 1024
    """Maximum size of the cached results per shard.

    The total is 256 MiB, plus whatever 131,072 slots add between sweeps. Above the limit, large idle sessions are
    evicted first.
    """
    shards: int = 1024
    """Number of session table shards. Each shard evicts independently."""
    shards_per_sweep: int = 8
    """Number of session shards swept every `shards` slots.

    By default each shard is swept every 131,072 slots, which bounds the growth of cached results between sweeps.
    """
    sessions_per_barrier: int = 8192
    """Approximate number of sessions swept per EPaxos barrier (10 ms). The next barrier resumes the sweep."""
    idempotency_keys: int = 100_000
    """Number of newer idempotency keys of the same user after which a key may be evicted."""
    idempotency_bytes: int = 32 * 1024 * 1024
    """Total size of the newer idempotency keys of the same user, with results, after which a key may be evicted."""
    idempotency_total_bytes: int = 256 * 1024 * 1024
    """Capacity for the idempotency keys of all users, unless half the state quota is more.

    Above it, a new key is rejected unless its user has reached one of the two limits above.
    """
    conflict_keys: int = 500_000
    """Size of the EPaxos conflict index above which its garbage collection waits only for a majority.

    A key takes about 300 bytes. The limit is reached only when a replica is down for a long time.
    """

    def compute_log_scale(self, snapshot_bytes: int) -> float:
        """Return the factor by which the log after a snapshot of this size may exceed its usual length.

        Every snapshot rewrites the whole state, so at a fixed interval its cost per command would grow with the state
        (Ongaro, "Consensus: Bridging Theory and Practice", section 5.1.2).
        """
        return min(max(snapshot_bytes / self.large_snapshot_bytes, 1), LOG_SCALE_MAX)


LIMITS: Final = Limits()
"""Production limits."""

NODE_ID_MAX: Final = 999
"""Highest node ID. It must be less than `ROUND_STRIDE`."""

ROUND_STRIDE: Final = 1000
"""Multiplier in `round = counter * ROUND_STRIDE + node_id`.

Using the cluster size instead would let rounds collide after a membership change. A fixed stride is also readable:
round 3002 is the third round of node 2.
"""

NODES_MAX: Final = 9
"""Maximum cluster size. Beyond it, added latency outweighs added fault tolerance."""

CLIENT_FRAME_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of a frame from a client."""

NATIVE_COMMAND_BYTES_MAX: Final = 512 * 1024
"""Maximum size of an encoded command in the native client protocol. Larger commands are rejected."""

COMMAND_BYTES_MAX: Final = (1536 + 128) * 1024
"""Maximum size of an encoded command in the log, and therefore of a run.

It holds an etcd request of 1.5 MiB, whose log encoding is larger than its protobuf encoding.
"""

PROPOSED_BYTES_MAX: Final = 32 * 1024 * 1024
"""Approximate limit on the total size of pending proposals. Above it, the node stops reading from clients."""

CHEAP_REQUEST_COST_MAX: Final = 32
"""Highest cost of a cheap request, which can be admitted even when the regular budget is exhausted."""

CHEAP_RESERVE_COST: Final = 512
"""Admission budget reserved for cheap requests, in addition to `Limits.inflight_cost`."""

CHEAP_RESERVE_BYTES: Final = 4 * 1024 * 1024
"""Log bytes that cheap requests may add while clients are throttled for a snapshot."""

BYTES_PER_COST_UNIT: Final = 1024
"""Request bytes that count as one unit of cost, for copying, sending and writing them."""

BUSY_COMMANDS: Final = 2048
"""Number of pending commands at which a node reports that it is busy."""

SNAPSHOT_CHUNK_BYTES_MAX: Final = 2 * 1024 * 1024
"""Maximum size of a snapshot chunk. Rows are never split, so the last one may exceed `Limits.chunk_bytes`."""

TAIL_BYTES_MAX: Final = 32 * 1024 * 1024
"""Size of the log tail retained for archivers and learners: a few seconds of full load.

Most of this memory is shared with the engine's log.
"""

TAIL_REPLY_BYTES: Final = 1024 * 1024
"""Target size of a log tail reply. The last run may exceed it."""

REQUEST_BATCH_MAX: Final = 4096
"""Maximum number of commands in one client frame, so that decoding it does not delay other clients."""

REPLY_FRAME_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum size of a frame sent to a client. The etcd application has the largest results."""

REVOKED_ISSUE_TIMES_MAX: Final = 32
"""Maximum number of postdated certificates revoked individually per user. The latest are kept."""

CLOCK_SKEW_TOLERANCE_MS: Final = 5000
"""Clock skew beyond which two clocks disagree, and a clock is not trusted to decide which certificates are revoked.

Some tolerance is needed because peers' clock readings arrive late and a certificate may have just been issued.
"""

REVOCATION_AGE_MS_MAX: Final = 60_000
"""Maximum age of a revocation request's timestamp by the cluster clock, allowing for queuing delay."""

USERS_MAX: Final = 10_000
"""Maximum number of rows in the user table, including deleted users. Further users are rejected."""

PASSWORD_CHARACTERS_MIN: Final = 10
"""Minimum password length."""

FAILED_LOGINS_MAX: Final = 10
"""Maximum number of failed password attempts per user, node and minute."""

PERMISSIONS_MAX: Final = 64
"""Maximum number of permissions per user."""

PERMISSION_CHARACTERS_MAX: Final = 256
"""Maximum length of a permission."""

PEER_BUFFER_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum size of a peer's send buffer. Further messages to that peer are dropped."""

CLIENT_BUFFER_BYTES_MAX: Final = 8 * 1024 * 1024
"""Maximum size of a client's send buffer. Above it, the connection is closed."""

CLIENT_READ_REPLY_BYTES_MAX: Final = CLIENT_BUFFER_BYTES_MAX // 4
"""Send buffer size above which a client's reads are rejected as "overloaded", to be retried.

This lets a client pipeline large reads (256 values of 64 KiB) without being disconnected as a slow consumer.
"""

CLIENT_MEMORY_BYTES_MAX: Final = 128 * 1024 * 1024
"""Maximum memory for all authenticated clients: partial frames, queued requests, unsent replies and events.

Above it, connections are evicted, starting with idle ones that use the most memory. See
`paxos_twisted.server.net.connection_limits`.
"""

CLIENT_CONNECTIONS_MAX: Final = 4096
"""Maximum number of client connections, if the file descriptor limit allows.

At the limit, a new connection evicts the least recently active one.
"""

OPERATOR_CONNECTIONS_MAX: Final = 64
"""Connections reserved for the operator. Further ones count toward `CLIENT_CONNECTIONS_MAX`."""

DESCRIPTORS_RESERVED: Final = 288
"""File descriptors reserved for peers (up to 32), HTTP (64), storage, logging and Python, with headroom."""

HANDSHAKE_TIMEOUT_S: Final = 5.0
"""Time after which a connection that has not completed its handshake is closed."""

HANDSHAKE_BYTES_MAX: Final = 4096
"""Maximum size of a connection's first frame, which bounds memory use before authentication."""

HANDSHAKES_MAX: Final = 512
"""Maximum number of started handshakes on the native port, and on the etcd port. The other lanes are smaller."""

ACCEPTS_PER_TURN_MAX: Final = 64
"""Maximum number of connections that one port accepts in a reactor turn."""

UNAUTHENTICATED_POOL_BYTES_MAX: Final = 32 * 1024 * 1024
"""Maximum memory for the buffers that the ports' protocols hold for unauthenticated connections."""

LINGER_S: Final = 1.0
"""Time that the remote end has to read a final error message before the connection is aborted."""

SESSIONS_PER_CONNECTION_MAX: Final = 4096
"""Maximum number of sessions multiplexed on one connection. Exceeding it is a protocol error."""

REDIAL_MIN_S: Final = 0.02
"""Initial reconnect backoff, before jitter. The first attempt after a disconnect is immediate."""

REDIAL_MAX_S: Final = 1.0
"""Maximum reconnect backoff, so that a restarted peer is reached within a second."""

DIAL_TIMEOUT_S: Final = 2.0
"""Timeout for one connection attempt."""

PEER_TCP_USER_TIMEOUT_S: Final = 3
"""TCP user timeout for peer connections.

After a partition heals, reconnecting is faster than waiting for TCP's retransmission backoff of up to two minutes.
"""

CLIENT_TCP_USER_TIMEOUT_S: Final = 60
"""TCP user timeout for client connections, so that a vanished host does not occupy one for hours."""

FAULT_RULES_MAX: Final = 100
"""Maximum number of message fault injection rules."""

FAULT_DELAYED_MESSAGES_MAX: Final = 100_000
"""Maximum number of messages delayed by fault injection. Further messages are dropped."""

COMMIT_BYTES_MAX: Final = 4 * 1024 * 1024
"""Target limit on the size of a group commit, which bounds SQLite's write-ahead log."""

DISK_RESERVE_BYTES: Final = 64 * 1024 * 1024
"""Free space below which operations that may grow the state are rejected.

It is required in addition to the space for upcoming snapshots. It covers queued writes (`Limits.writes_queued_bytes //
4`) and the reads and deletes logged between two snapshots; see `LOW_SPACE_LOG_BYTES`.
"""

SNAPSHOT_FREE_BYTES_MIN: Final = 24 * 1024 * 1024
"""Free space below which a snapshot in progress is aborted and its chunks are deleted.

Other processes may have used the space that was available when it started.
"""

DISK_FULL_BYTES: Final = 8 * 1024 * 1024
"""Free space below which all writes stop. SQLite's own files must still be able to grow slightly."""

ADMIN_RESERVE_BYTES: Final = DISK_FULL_BYTES + 4 * 1024 * 1024
"""Free space reserved for admin requests and elections when the cluster is low on disk space."""

LOW_SPACE_LOG_BYTES: Final = 2 * 1024 * 1024
"""Log growth that triggers a snapshot when disk space is low.

At twice this size, client commands are rejected until the snapshot completes. Otherwise they could use the space it
needs, and the log could never be compacted.
"""

LOW_SPACE_COMMAND_BYTES_MAX: Final = 4096
"""Maximum size of any command when disk space is low."""

BALLAST_BYTES: Final = 32 * 1024 * 1024
"""Size of the ballast file, which is released to the log if another process fills the disk.

It is enough for tens of thousands of unbatched deletes and admin requests.
"""

BALLAST_STEP_BYTES: Final = 64 * 1024
"""Amount of ballast released at a time. It is small because other processes can take the unused part."""

TRUNCATE_BYTES: Final = 1024 * 1024
"""Target size of the log rows deleted per commit. The last row may add up to `COMMAND_BYTES_MAX`."""

CHUNK_READS_MAX: Final = 64
"""Maximum number of snapshot chunks being read for peers. Further requests are dropped, and the peer retries."""

STATE_QUOTA_OVERSHOOT_MIB: Final = 65
"""Maximum overshoot of the state quota, which is checked only every `Limits.shards` slots."""

STATE_QUOTA_MIB_MAX: Final = 65_536
"""Largest configurable state quota."""

ROW_OVERHEAD_BYTES: Final = 100
"""Fixed per-row overhead in quota accounting."""

MEMORY_PER_QUOTA_MIB: Final = 5
"""Memory to allow per MiB of state quota.

The quota undercounts small rows, and ignores the row that records the owner of each. The smallest rows of the built-in
applications take up to four times their charge, and installing a snapshot can take a quarter more than serving.
Rows that repeat a long name take more. docs/guarantees.md has the measurements.
"""

MEMORY_BASE_MIB: Final = 512
"""Memory that does not depend on the quota: the interpreter, the retained log, queues and connections."""

DUE_OPERATIONS_MAX: Final = 256
"""Maximum number of due operations proposed at once. The rest follow as soon as those are applied."""

IDEMPOTENCY_KEY_CHARACTERS_MAX: Final = 255
"""Maximum length of an idempotency key."""

NESTING_MAX: Final = 32
"""Maximum depth of arrays and maps in an operation."""

VALUE_NESTING_MAX: Final = 100
"""Maximum depth of arrays and maps in a row, an event or a result. Python's own limit differs between replicas."""

DECIMAL_EXPONENT_MAX: Final = 10_000
"""The exponent in scientific notation, positive or negative, from which a `Decimal` argument is refused.

Otherwise, formatting the short argument "1e999999999999" would exhaust the memory of every node.
"""

CALL_DEPTH_MAX: Final = 200
"""Maximum number of nested calls of an application's own functions in a command."""

STACK_FRAMES_MAX: Final = 20 * CALL_DEPTH_MAX
"""Maximum number of Python frames in a command, including those of libraries.

Each of the application's own calls can bring further frames: two for a savepoint, and more for decorators and
generators. With Python's default of 1,000, this limit would come before `CALL_DEPTH_MAX`.
"""

STACK_BYTES_MAX: Final = 2 * 2**20
"""Maximum size of the native stack of a command. It holds about 12,000 levels of `json.loads`."""

QUERY_SECONDS_MAX: Final = 0.4
"""Time limit of a custom application's query. It is half of the time after which a silent leader is replaced."""

EVENT_BYTES_MAX: Final = 10_000
"""Maximum encoded size of an event, so that a full frame of events fits, and of the arguments of a timer."""

TOPIC_CHARACTERS_MAX: Final = 64
"""Maximum length of a subscription topic, such as a chat room or an auction."""

SUBSCRIPTIONS_PER_CONNECTION_MAX: Final = 64
"""Maximum number of subscriptions per connection. Exceeding it is a protocol error."""

EVENTS_PER_FRAME_MAX: Final = 100
"""Maximum number of events per frame. A lagging subscriber gets more as its send buffer drains."""

SUBSCRIPTION_BUFFER_BYTES: Final = 256 * 1024
"""Send buffer size at which event delivery to a client pauses. The events remain in the state."""

DELAYED_REPLIES_MAX: Final = 100_000
"""Maximum number of replies waiting out the configured reply delay. Further replies are sent immediately."""

SNAPSHOT_INTERVAL_SLOTS_MIN: Final = 100
"""Minimum snapshot interval in slots. Below it, snapshots would dominate the node's work."""

SNAPSHOT_INTERVAL_SLOTS_MAX: Final = 10_000_000
"""Maximum snapshot interval in slots."""

SESSION_TTL_SLOTS_MAX: Final = 10**15
"""Largest configurable session TTL in slots. In practice it disables expiry."""

CONFIG_BYTES_MAX: Final = 256 * 1024
"""Maximum size of a cluster configuration file. A typical one has a few hundred bytes per node."""

HTTP_BODY_BYTES_MAX: Final = 64 * 1024
"""Maximum size of an HTTP request body. A larger one gets status 413 and the connection is closed."""

HTTP_CONNECTIONS_MAX: Final = 64
"""Maximum number of HTTP connections whose request has arrived. A further one evicts another."""

HTTP_REQUEST_TIMEOUT_S: Final = 10.0
"""Time after connecting within which an HTTP client must send its complete request."""

HTTP_RESPONSE_TIMEOUT_S: Final = 10.0
"""Time within which an HTTP client must read the response."""

ADMIN_TIMEOUT_S: Final = 2.0
"""Default timeout of an admin request. A healthy node responds within milliseconds; a paused node never does."""

EPAXOS_INFLIGHT_MAX: Final = 1024
"""Maximum number of unexecuted instances led by one EPaxos replica. Further commands are queued and batched."""

EPAXOS_INFLIGHT_PER_KEY_MAX: Final = 8
"""Maximum number of a replica's unexecuted instances that write the same key.

This bounds dependency chains and strongly connected components. It still allows a new instance every few milliseconds
when round trips take tens of milliseconds.
"""

EPAXOS_OVERDUE_SCAN_MAX: Final = 512
"""Maximum number of uncommitted instances per instance log checked for timeouts at once, oldest first."""

EPAXOS_FETCH_RANGES_MAX: Final = 256
"""Maximum number of slot ranges in one `FetchCommits` message."""

EVENT_LOG_ENTRIES_MAX: Final = 256
"""Number of recent leadership events retained for /events. A failover produces about ten."""

LOG_TEXT_CHARACTERS_MAX: Final = 16_384
"""Maximum length of a log message, including tracebacks. Longer messages are truncated."""

LOG_KEYS_MAX: Final = 1024
"""Maximum number of distinct log messages tracked for rate limiting, with LRU eviction."""

OUTPUT_BYTES_MAX: Final = 1024 * 1024
"""Maximum log output buffered for a stalled reader: about an hour on a busy node. Later lines are dropped."""

OUTPUT_TAIL_LINES: Final = 100
"""Number of most recent lines kept when the output buffer overflows, since they may explain a crash."""

APPLIED_LOG_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum output buffered for the applied-commands log: a few seconds of full load."""

assert NATIVE_COMMAND_BYTES_MAX < CLIENT_FRAME_BYTES_MAX
assert COMMAND_BYTES_MAX + 2 * LIMITS.chunk_bytes < SNAPSHOT_CHUNK_BYTES_MAX < COMMIT_BYTES_MAX
assert HANDSHAKE_BYTES_MAX < REPLY_FRAME_BYTES_MAX < CLIENT_BUFFER_BYTES_MAX - CLIENT_READ_REPLY_BYTES_MAX
assert LIMITS.batch_cost < LIMITS.inflight_cost
assert NATIVE_COMMAND_BYTES_MAX <= LIMITS.run_bytes <= COMMAND_BYTES_MAX < LIMITS.window_bytes < PROPOSED_BYTES_MAX
assert LIMITS.window_bytes + COMMAND_BYTES_MAX < LIMITS.unapplied_bytes
# A Promise lists unapplied votes and recent decisions, and each part can exceed its limit by one run. So can a vote
# for the next slot.
assert LIMITS.unapplied_bytes + LIMITS.catch_up_bytes + 3 * COMMAND_BYTES_MAX < LIMITS.frame_bytes
assert NODE_ID_MAX < ROUND_STRIDE
assert LIMITS.writes_queued_bytes > COMMIT_BYTES_MAX
assert COMMIT_BYTES_MAX < DISK_FULL_BYTES
assert ADMIN_RESERVE_BYTES < SNAPSHOT_FREE_BYTES_MIN < BALLAST_BYTES < DISK_RESERVE_BYTES
assert LIMITS.writes_queued_bytes // 4 + DISK_FULL_BYTES < DISK_RESERVE_BYTES
assert HANDSHAKE_BYTES_MAX < CLIENT_FRAME_BYTES_MAX < CLIENT_BUFFER_BYTES_MAX
assert LIMITS.frame_bytes < PEER_BUFFER_BYTES_MAX
assert REDIAL_MIN_S < REDIAL_MAX_S
assert SUBSCRIPTION_BUFFER_BYTES + CLIENT_FRAME_BYTES_MAX < CLIENT_BUFFER_BYTES_MAX
assert SNAPSHOT_INTERVAL_SLOTS_MIN < SNAPSHOT_INTERVAL_SLOTS_MAX


def estimate_memory_mib(state_quota_mib: int) -> int:
    """Return the memory to allow for a node whose state quota is full of small rows."""
    return MEMORY_PER_QUOTA_MIB * state_quota_mib + MEMORY_BASE_MIB
