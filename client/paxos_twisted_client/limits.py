"""Limits of the client library and the benchmark."""

from typing import Final

from paxos_twisted.common.limits import LIMITS, NODES_MAX

HOPS_MAX: Final = 2 * NODES_MAX
"""Maximum number of nodes tried in one round of leader discovery before backing off.

It also limits a pool's connections: at the limit, the oldest one is closed if it is idle.
"""

STANDBY_CONNECTIONS_MAX: Final = 2
"""Maximum number of idle TLS connections kept to other nodes, so that a failover needs no handshake."""

STANDBY_DIAL_DELAY_S: Final = 0.1
"""Delay between the first result and dialing standby connections. One-shot programs exit before it elapses."""

STANDBY_DELAY_FACTOR: Final = 10
"""The longest delay before dialing standby connections after a slow handshake, as a multiple of its duration."""

HANDSHAKE_WAIT_S: Final = 15.0
"""Time for which a slow handshake continues in the background, provided that the node has answered."""

SHED_BACKOFF_MAX_S: Final = 5.0
"""Maximum delay before redialing a node that keeps closing handshakes, unless the request timeout is short."""

STANDBY_BACKOFF_RANGE_S: Final = (0.1, 30.0)
"""The minimum and maximum delay before redialing a standby connection.

Within this range, the delay is a tenth of the outage so far. A restarting node is found quickly, while a node that
stays down is rarely dialed.
"""

ADDRESSES_MAX: Final = 4 * NODES_MAX
"""Maximum number of configured addresses. It allows for leftover addresses of former members."""

OUTSTANDING_MAX: Final = LIMITS.session_window
"""Maximum number of pending requests per session. Beyond it, `Session.submit` raises `WindowFullError`."""

RECONNECT_EVENTS_MAX: Final = 10_000
"""Number of recent reconnect events that a pool retains for reports. The counters include older events."""

DISCOVERY_STEPS_MAX: Final = 10_000
"""Number of recent leader discovery steps that a pool retains for histories and reports."""

RESEND_FACTOR: Final = 3
"""Number of read timeouts after which an unanswered request is resent on a connection that is otherwise active."""

REJECTION_WAIT_FACTOR_RANGE: Final = (2, 8)
"""The first and the longest wait at a node that only rejects requests, in read timeouts. Jitter can halve them."""

HISTORY_BUFFER_BYTES: Final = 1024 * 1024
"""The buffer size at which a history is flushed to its file."""

BENCH_REQUESTS_MAX: Final = 100_000_000
"""Maximum number of requests per benchmark client. Each latency sample uses eight bytes of memory."""

BENCH_CLIENTS_MAX: Final = 4096
"""Maximum number of benchmark clients, matching a node's connection limit."""
