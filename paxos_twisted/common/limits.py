"""Every bound of the system in one place, where the number comes from, and what happens at it.

Relations between bounds are asserted at import, so that a change that breaks one cannot start.
"""

from typing import Final

import msgspec

ALPHA_MAX: Final = 65_536
"""Slots that may be open above `adu`."""


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """What one node holds, sends and does at a time. Simulated nodes get smaller limits, so that runs of a few hundred
    commands reach the code that real nodes reach after millions."""

    frame_bytes: int = 16 * 1024 * 1024
    """A longer frame closes its connection: the sender is broken or hostile."""
    run_bytes: int = 1024 * 1024
    """A run of commands in one Accept; more commands go into the next run."""
    window_bytes: int = 8 * 1024 * 1024
    """Bytes of commands that may be open (proposed, not decided) at a leader; bounds promises too."""
    ahead_bytes: int = 12 * 1024 * 1024
    """Bytes of commands that a node keeps above what it can apply: it lags, or has missed something. With more it votes
    for nothing new until it has caught up; the others go on without it. All its votes fit one promise."""
    catch_up_bytes: int = 1024 * 1024
    """One catch-up answer."""
    slots_behind: int = 10_000
    """An acceptor promises nothing to a candidate this far behind: it must catch up first, so promises stay small."""
    decisions_buffered: int = 2 * ALPHA_MAX
    """Slots decided above a hole that a learner keeps. More are dropped and fetched again by catch-up."""
    proposals: int = 100_000
    """Commands that wait or are open at a node. Clients are not read beyond half of it, and refused beyond all of
    it."""
    price_open: int = 1024
    """What the commands of a node's clients may cost that wait, are open, or are decided and not applied: who comes
    next waits for so much at most. The unit is the work of an ordinary command, about 10 µs (see `Application.price`):
    10 ms."""
    price_slowed: int = 8
    """What little requests may cost in a tick while clients wait for a node that catches up. That is less than half of
    what `slowest_bytes` asks of that node."""
    price_at_once: int = 512
    """What is applied in one turn: 5 ms. Heartbeats, peers and other clients come in between."""
    writes_queued_bytes: int = 128 * 1024 * 1024
    """Records that SQLite does not have yet. Beyond it the node stops voting and proposing until the disk has caught
    up."""
    log_kept_bytes: int = 64 * 1024 * 1024
    """Decided commands kept in memory and on disk behind the last snapshot, for followers that lag a little."""
    slots_kept: int = 10_000
    """The same in slots."""
    truncate_rows: int = 256
    """Old log rows that one commit deletes. More would make that commit take visibly longer."""
    slowest_bytes: int = 2 * 1024 * 1024
    """Nobody waits for a follower that takes less of a snapshot than this in a few seconds."""
    snapshot_pause_ms: int = 1000
    """Time between two snapshots of one node, for each node of the cluster."""
    piece_bytes: int = 64 * 1024
    """One piece of a snapshot, roughly: some thousand rows, which take a few milliseconds."""
    part_rows: int = 1024
    """Rows in one part of an application's table. Whoever writes to a part that a picture shows makes a copy of it."""
    state_mib: float = 512
    """What an application's state may count for, unless the configuration says otherwise. Python needs two to five
    times as much memory for small rows, and a snapshot is written beside the last one: a machine with 4 GB carries
    it."""
    session_window: int = 1024
    """Requests of one client that may be unanswered, and whose outcomes are kept until the client acknowledges them. It
    bounds the row of a session in a snapshot, which cannot be cut: about 100 KB with the bank's longest answers."""
    sessions_per_shard: int = 128
    """With 1024 shards: about 130 000 sessions. Of the younger half the one that is silent for longest goes first; its
    client is refused."""
    session_bytes: int = 256 * 1024
    """Answers that the sessions of a shard keep: 256 MiB in all, and what 131 072 slots add. Beyond it those go first
    that hold much and are silent for longest."""
    shards: int = 1024
    """Parts of the session table: each has an eviction of its own."""
    shards_at_once: int = 8
    """Parts of the session table that are looked at together for sessions that have to go, after each `shards` slots:
    so each part after 131 072. That bounds what answers can grow by in between."""
    sessions_visited: int = 8192
    """With EPaxos a barrier looks at about so many sessions, which takes 10 ms; the next one goes on from there."""


LIMITS: Final = Limits()
"""Those of real nodes."""

NODE_ID_MAX: Final = 999
"""Node ids are 1..999; see ROUND_STRIDE."""

ROUND_STRIDE: Final = 1000
"""round = counter * ROUND_STRIDE + node id. Fixed for ever, unlike "grow by N", whose residue classes collide when N
changes; and readable: round 3002 is the third round of node 2."""

NODES_MAX: Final = 9
"""Larger clusters lose more by waiting than they win by surviving."""

CLIENT_FRAME_BYTES_MAX: Final = 1024 * 1024
"""The same towards clients, whose requests are small."""

COMMAND_BYTES_MAX: Final = 512 * 1024
"""One command, encoded. Larger ones are refused by name."""

PROPOSED_BYTES_MAX: Final = 32 * 1024 * 1024
"""The same in bytes, roughly: clients are not read beyond it."""

PRICE_OF_LITTLE: Final = 32
"""A request that costs no more need not wait until what others have asked for is done …"""

PRICE_FOR_LITTLE: Final = 512
"""… as long as such requests cost no more than this together, beyond `Limits.price_open`."""

BYTES_FOR_LITTLE: Final = 4 * 1024 * 1024
"""The same while clients wait for a snapshot that they outrun: requests that cost little may add so much to the log."""

BYTES_PER_PRICE: Final = 1024
"""So many bytes of requests cost as much as a command: they are copied, sent and written."""

SERIES_PER_PRICE: Final = 4
"""Operations of a series that cost as much as a command: in the worst case each opens an account."""

BUSY_COMMANDS: Final = 2048
"""With so many commands that wait or are open, or `Limits.run_bytes` of them, it is no wonder that clients wait."""

SNAPSHOT_PIECE_BYTES_MAX: Final = 1024 * 1024
"""One piece of a snapshot, as stored and as sent."""

TAIL_BYTES_MAX: Final = 32 * 1024 * 1024
"""Decided commands that a node keeps for whoever archives them: some seconds of full load. The log has most of them in
memory anyway."""

TAIL_ANSWER_BYTES: Final = 1024 * 1024
"""One answer to an archive has so many, and the run that goes beyond."""

SERIES_MAX: Final = 8190
"""Operations that one request may carry: two such requests fit the default window (`alpha`) together."""

BUNDLE_MAX: Final = 4096
"""Commands in one frame of a client: what a node takes in at once without keeping others waiting."""

REPLY_FRAME_BYTES_MAX: Final = 2 * 1024 * 1024
"""A frame to a client. The longest is the answer to a series: SERIES_MAX results of at most SERIES_RESULT_BYTES_MAX."""

SERIES_RESULT_BYTES_MAX: Final = 24
"""One result of an application that takes series: the bank's longest has 20 bytes."""

DATES_MAX: Final = 32
"""Certificates of one user that can be taken back by their dates, as a clock was ahead. The latest dates count."""

WRONG_CLOCK_MS: Final = 5000
"""A clock that is so far from another one does not say which certificates are taken back. A nearer one does, because
other nodes are heard a little late, and a certificate may be only a moment old."""

CALLER_BEHIND_MS: Final = 60_000
"""Whoever takes certificates back may have a date so far behind that of the nodes: his order may have waited."""

USERS_MAX: Final = 10_000
"""Rows of the table of users, which holds those that were removed, too. Further ones are refused."""

PASSWORD_CHARACTERS_MIN: Final = 10
"""Shorter ones can be guessed."""

GUESSES_MAX: Final = 10
"""Wrong passwords of a user that a node listens to in a minute."""

RIGHTS_MAX: Final = 64
"""Rights of one user …"""

RIGHT_CHARACTERS_MAX: Final = 256
"""… and their length."""

PEER_BUFFER_BYTES_MAX: Final = 64 * 1024 * 1024
"""Bytes that wait for a peer that does not read. Beyond it messages to that peer are dropped, as if lost."""

CLIENT_BUFFER_BYTES_MAX: Final = 4 * 1024 * 1024
"""Answers that wait for a client that does not read. Beyond it the connection is closed."""

CLIENT_ANSWERS_BYTES_MAX: Final = CLIENT_BUFFER_BYTES_MAX // 2
"""With more of them, answers to reads are not added: those reads are refused as "overloaded" and come again. So a
client may ask for much at once (256 values of 64 KiB), and is not taken for one that does not read."""

STRANGERS_BYTES_MAX: Final = 128 * 1024 * 1024
"""All that a node holds for whoever connects to it: unfinished frames, requests that wait, answers and events that are
not read. Beyond it connections are closed, those first that hold much and say nothing
(`paxos_twisted.server.connection_limits`)."""

CLIENT_CONNECTIONS_MAX: Final = 4096
"""Clients that are connected; fewer, where a process may not open so many files. One more takes the place of the one
that was silent for longest."""

OPERATOR_CONNECTIONS_MAX: Final = 64
"""The operator's clients, and nobody else, find so many places. More of them take those above."""

DESCRIPTORS_RESERVED: Final = 288
"""File descriptors reserved for peers (up to 32), HTTP (64), storage, logging and Python, with headroom."""

HANDSHAKE_TIMEOUT_S: Final = 5.0
"""A connection that has not said who it is by then is closed."""

HANDSHAKE_BYTES_MAX: Final = 4096
"""The first frame of a connection. Nobody may make us keep more before we know who it is."""

HANDSHAKES_MAX: Final = 512
"""Connections that have not said who they are. One more takes the place of the one that came first."""

LINGER_S: Final = 1.0
"""A connection that was told why it is closed gets this long to read it."""

SESSIONS_PER_CONNECTION_MAX: Final = 4096
"""Client sessions that share one connection. A request of a further one is a protocol error."""

REDIAL_MIN_S: Final = 0.02
"""The first redial after a loss is immediate; then the wait grows from this (with jitter) …"""

REDIAL_MAX_S: Final = 1.0
"""… to this. A peer that comes back is reached within a second."""

DIAL_TIMEOUT_S: Final = 2.0
"""A connection attempt without an answer by then is given up and repeated."""

PEER_SILENCE_S: Final = 3
"""Bytes to a peer that its kernel has not acknowledged for so long end the stream, so that a healed network is used by
a new one at once instead of after TCP's own back-off (up to two minutes)."""

CLIENT_SILENCE_S: Final = 60
"""The same towards clients: their machines may go away without a word, and must not occupy connections for hours."""

FAULT_RULES_MAX: Final = 100
"""Rules of the message-fault layer."""

FAULT_MESSAGES_HELD_MAX: Final = 100_000
"""Messages that the fault layer delays at one time. Beyond it they are dropped, as if lost."""

COMMIT_BYTES_MAX: Final = 4 * 1024 * 1024
"""Writes that gather beyond this go into the next commit, so that the write-ahead file keeps its size."""

DISK_RESERVE_BYTES: Final = 64 * 1024 * 1024
"""Kept back for whatever makes room, beside what the next snapshots need: with less space, operations that may add to
the state are refused. It takes what is on its way to the disk (`Limits.writes_queued_bytes` // 4), and then the
reads and deletes between two snapshots, see SHORT_LOG_BYTES."""

SNAPSHOT_ROOM_BYTES: Final = 24 * 1024 * 1024
"""With less space a snapshot in the making is given up, and its pieces go: nodes that share a disk, or others who fill
it, may have taken what was there when it was begun."""

DISK_FULL_BYTES: Final = 8 * 1024 * 1024
"""With less space nothing is written any more: SQLite's own files must still be able to grow a little."""

ORDERS_ROOM_BYTES: Final = DISK_FULL_BYTES + 4 * 1024 * 1024
"""With less space a node of a full cluster takes no command of a client: the rest is for orders and elections."""

SHORT_LOG_BYTES: Final = 2 * 1024 * 1024
"""On nearly full disks a snapshot is due after so many bytes of commands. At twice as many, clients are refused until
it is there: else they could use up the space that it needs, and the log would never get shorter."""

SHORT_COMMAND_BYTES: Final = 4096
"""On nearly full disks a longer command is refused, whatever it does."""

BALLAST_BYTES: Final = 32 * 1024 * 1024
"""A node holds this much of its disk in an empty file. When another program takes all the rest, the log goes on in
this space: tens of thousands of deletes and orders that come one by one."""

BALLAST_STEP_BYTES: Final = 64 * 1024
"""The ballast goes in these steps, each when the log needs it: the other program takes what is left of a step."""

TRUNCATE_BYTES: Final = 1024 * 1024
"""The same in bytes; a row is at most `Limits.run_bytes`, so a portion is less than twice this."""

PIECE_READS_MAX: Final = 64
"""Reads of snapshot pieces that wait for the disk. Further ones are answered "gone"; the peer asks again."""

STATE_EXCESS_MIB: Final = 65
"""How far the state may grow beyond that, as it is looked at every `Limits.shards` slots only."""

STATE_MIB_MAX: Final = 65_536
"""The most that the configuration may say."""

ROW_BYTES: Final = 100
"""What a row counts for, beside its texts."""

DUE_OPERATIONS_MAX: Final = 256
"""Operations whose time has come that a node proposes at once; the others follow 100 ms later."""

FEED_TOPIC_CHARACTERS_MAX: Final = 64
"""The name of a topic that clients follow: a room, an auction."""

FEEDS_PER_CONNECTION_MAX: Final = 64
"""Topics that one connection follows. One more is a protocol error."""

FEED_EVENTS_PER_FRAME_MAX: Final = 100
"""Events in one frame. A follower that is further behind gets the next frame when its connection takes more."""

FEED_BUFFER_BYTES: Final = 256 * 1024
"""With so much waiting for a client, it gets no more events until it has read: they are kept in the state anyway."""

ANSWERS_DELAYED_MAX: Final = 100_000
"""Answers that a node holds back for the configured delay (auctions). Beyond it they leave at once."""

SNAPSHOT_EVERY_MIN: Final = 100
"""Slots between two snapshots, at least: more often, and the node would do little else."""

SNAPSHOT_EVERY_MAX: Final = 10_000_000
"""Slots between two snapshots, at most: a restart applies them again, which must stay a matter of seconds."""

SESSION_EXPIRY_MAX: Final = 10**15
"""Slots of silence after which a session goes. Larger numbers mean "never"."""

CONFIG_BYTES_MAX: Final = 256 * 1024
"""A cluster configuration has a few hundred bytes a node."""

HTTP_BODY_BYTES_MAX: Final = 64 * 1024
"""An admin call's JSON. A longer body is answered with 413 and its connection is closed."""

HTTP_CONNECTIONS_MAX: Final = 64
"""A Prometheus, a few people, a health check. One more takes the place of the first that has asked nothing yet."""

HTTP_REQUEST_S: Final = 10.0
"""A request, head and body, that is not complete so long after its connection was made ends it."""

HTTP_ANSWER_S: Final = 10.0
"""So does an answer that is not read by then."""

EPAXOS_OPEN_MAX: Final = 1024
"""Instances that a replica of EPaxos may have begun and not executed. What comes meanwhile waits, in larger batches."""

EPAXOS_OPEN_PER_KEY: Final = 8
"""The same of instances that write one key: it bounds how long chains of dependencies and components grow. Enough for a
new one every few milliseconds in a network with round trips of tens of them."""

EPAXOS_KEYS_MAX: Final = 500_000
"""Keys in the conflict index, some 300 bytes each. More can only come together while a replica is away for long. Then
those that are executed here are forgotten, and recoveries that ask about them are left to others."""

EPAXOS_LOOK_AT_MAX: Final = 512
"""Uncommitted instances of a column that are looked at each time for being overdue: the oldest count."""

EPAXOS_ASK_RANGES_MAX: Final = 256
"""Ranges of slots in one Ask."""

HAPPENINGS_KEPT: Final = 256
"""Leadership events that a node remembers for /events: a failover has about ten. The oldest are forgotten."""

LOG_TEXT_CHARACTERS_MAX: Final = 16_384
"""One log message, tracebacks included. The rest is cut off."""

LOG_KEYS_MAX: Final = 1024
"""Different messages whose repetitions are counted. The one that is silent for longest is forgotten first."""

OUTPUT_BYTES_MAX: Final = 1024 * 1024
"""Lines that wait for a reader who stands still: an hour of an eventful life. Later ones are dropped …"""

OUTPUT_LAST_LINES: Final = 100
"""… but for the last ones, which may say why the node died."""

APPLIED_LOG_BYTES_MAX: Final = 64 * 1024 * 1024
"""The same for the file of applied commands: seconds of full load."""

assert COMMAND_BYTES_MAX < CLIENT_FRAME_BYTES_MAX
assert (
    SERIES_MAX * SERIES_RESULT_BYTES_MAX + HANDSHAKE_BYTES_MAX < REPLY_FRAME_BYTES_MAX <= 2 * SNAPSHOT_PIECE_BYTES_MAX
)
assert LIMITS.session_bytes > SERIES_MAX * SERIES_RESULT_BYTES_MAX
assert 2 * SERIES_MAX < ALPHA_MAX
assert LIMITS.proposals > SERIES_MAX * 8
assert LIMITS.price_at_once < LIMITS.price_open
assert LIMITS.run_bytes >= COMMAND_BYTES_MAX
assert LIMITS.run_bytes < LIMITS.window_bytes < PROPOSED_BYTES_MAX
assert LIMITS.window_bytes + LIMITS.run_bytes < LIMITS.ahead_bytes
assert LIMITS.ahead_bytes + LIMITS.run_bytes + 2 * LIMITS.catch_up_bytes < LIMITS.frame_bytes
assert LIMITS.window_bytes + LIMITS.run_bytes + 2 * LIMITS.catch_up_bytes < LIMITS.frame_bytes
assert NODE_ID_MAX < ROUND_STRIDE
assert LIMITS.writes_queued_bytes > COMMIT_BYTES_MAX
assert COMMIT_BYTES_MAX < DISK_FULL_BYTES
assert ORDERS_ROOM_BYTES < SNAPSHOT_ROOM_BYTES < BALLAST_BYTES < DISK_RESERVE_BYTES
assert LIMITS.writes_queued_bytes // 4 + DISK_FULL_BYTES < DISK_RESERVE_BYTES
assert HANDSHAKE_BYTES_MAX < CLIENT_FRAME_BYTES_MAX < CLIENT_BUFFER_BYTES_MAX
assert LIMITS.frame_bytes < PEER_BUFFER_BYTES_MAX
assert REDIAL_MIN_S < REDIAL_MAX_S
assert FEED_BUFFER_BYTES + CLIENT_FRAME_BYTES_MAX < CLIENT_BUFFER_BYTES_MAX
assert SNAPSHOT_EVERY_MIN < SNAPSHOT_EVERY_MAX
