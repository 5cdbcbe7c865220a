"""Limits on inbound connections and the memory they use.

A client that has authenticated is always admitted. At a limit, the node evicts an existing connection:

    limit              evicted connection
    clients            the least recently active
    operators          none; additional operators count as clients
    memory             the least recently active of those that use more than half an equal share

The evicted connection belongs to the user with the highest usage. Operators authenticate with the operator's
certificate or token. Authenticated peers are exempt, since each has one inbound connection.

The number of unauthenticated connections is limited by `paxos_twisted.transport.handshake_scheduler`, with the file
descriptors that this module sets aside. Their buffers have a memory budget of their own, so they never displace
clients. In that budget, the port and the source address take the place of the user.

Memory is not tracked per frame. The limiter counts total traffic and measures usage after every sixteenth of the
budget, which bounds how much the buffers can grow between checks.
"""

import sys
from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable, Iterable, MutableMapping
from typing import Final, NamedTuple, Protocol

from twisted.logger import Logger

from paxos_twisted.common.address import group_source
from paxos_twisted.common.limits import (
    ACCEPTS_PER_TURN_MAX,
    CLIENT_CONNECTIONS_MAX,
    CLIENT_MEMORY_BYTES_MAX,
    DESCRIPTORS_RESERVED,
    HANDSHAKES_MAX,
    OPERATOR_CONNECTIONS_MAX,
    UNAUTHENTICATED_POOL_BYTES_MAX,
)
from paxos_twisted.statemachine.users import select_evictions

_log = Logger()

MEMORY_CHECK_INTERVAL_BYTES: Final = CLIENT_MEMORY_BYTES_MAX // 16
"""Bytes of traffic between two checks of the memory budget."""


class HandshakeCapacity(NamedTuple):
    """The file descriptors that are set aside for unauthenticated connections, by purpose."""

    native: int = HANDSHAKES_MAX
    native_members: int = HANDSHAKES_MAX // 4
    etcd: int = HANDSHAKES_MAX
    http: int = HANDSHAKES_MAX // 4
    http_members: int = HANDSHAKES_MAX // 8
    http_plaintext: int = HANDSHAKES_MAX // 4
    waiting: int = HANDSHAKES_MAX // 2
    """The connections that can wait even if all clients' places are taken."""
    evicted: int = 3 * ACCEPTS_PER_TURN_MAX
    """The sockets that new connections on the three ports have evicted, which close only at the end of the turn."""


HANDSHAKE_FDS: Final = sum(HandshakeCapacity())

DESIRED_FD_LIMIT: Final = HANDSHAKE_FDS + CLIENT_CONNECTIONS_MAX + OPERATOR_CONNECTIONS_MAX + DESCRIPTORS_RESERVED
"""File descriptor limit at which all connection pools have their full capacity."""


class Connection(Protocol):
    """A connection that can be counted, measured and closed."""

    address: str
    pool: ConnectionLru | None
    user_id: int

    @property
    def buffered_bytes(self) -> int: ...

    def finish(self) -> None: ...

    def abort(self) -> None: ...


class RejectionLog:
    """Counter and logger of rejected connections.

    Args:
        counts: The counters to increment, keyed by (side, reason).
    """

    def __init__(self, counts: MutableMapping[tuple[str, str], int]) -> None:
        self._counts = counts

    def record(self, side: str, reason: str, detail: str = "") -> None:
        """Count a rejection, and log `detail` unless it is empty. The log observer rate-limits these messages."""
        self._counts[side, reason] = self._counts.get((side, reason), 0) + 1
        if detail:
            _log.warn("closing connection: {text}", text=detail)


class ConnectionLru(OrderedDict[Connection, Hashable]):
    """A pool of connections and their owners, ordered from least to most recently active."""

    def __init__(self, name: str, capacity: int) -> None:
        super().__init__()
        self.name = name
        self.capacity = capacity
        self.counts_by_owner: Counter[Hashable] = Counter()


class ConnectionLimiter:
    """Enforcer of the connection and memory limits.

    Args:
        rejections: The log in which evictions are recorded.
        fd_limit: The process's limit on open file descriptors.
    """

    def __init__(self, rejections: RejectionLog, fd_limit: int) -> None:
        available_fds = max(fd_limit - DESCRIPTORS_RESERVED - OPERATOR_CONNECTIONS_MAX, 32)
        scale = min(available_fds / 2 / HANDSHAKE_FDS, 1.0)  # At least half of the descriptors remain for clients.
        self.handshake_capacity = HandshakeCapacity(*(max(int(scale * count), 2) for count in HandshakeCapacity()))
        # This pool never evicts, because the handshake scheduler admits fewer connections.
        self.unauthenticated = ConnectionLru("unauthenticated", sys.maxsize)
        self.clients = ConnectionLru(
            "clients", min(CLIENT_CONNECTIONS_MAX, available_fds - sum(self.handshake_capacity))
        )
        self.operators = ConnectionLru("operators", OPERATOR_CONNECTIONS_MAX)
        self.bytes_since_check = 0
        """Bytes received or sent since the last memory check."""
        self.external_memory_usage: Callable[[], Iterable[tuple[Connection, int]]] = lambda: ()
        """Callback that yields (connection, bytes) for queued requests, sessions and subscriptions."""
        self._rejections = rejections

    def get_waiting_capacity(self) -> int:
        """Return the number of connections that may wait for their handshake.

        They borrow the descriptors that clients are not using. A storm of reconnecting clients thus waits as a whole,
        which is much cheaper than closing and accepting each of them many times.
        """
        return self.handshake_capacity.waiting + self.clients.capacity - len(self.clients)

    def admit_unauthenticated(self, connection: Connection) -> None:
        """Count the buffers of a connection whose handshake has started."""
        host = group_source(connection.address.rpartition(":")[0])
        self._admit(connection, self.unauthenticated, (type(connection), host))  # Each port has its own class.

    def admit_client(self, connection: Connection, user_id: int, *, is_verified: bool) -> None:
        """Move a client's connection into its pool. Without TLS, nothing is verified and there are no operators."""
        use_operator_pool = is_verified and not user_id and len(self.operators) < self.operators.capacity
        connection.user_id = user_id
        self._admit(connection, self.operators if use_operator_pool else self.clients, user_id)

    def _admit(self, connection: Connection, pool: ConnectionLru, owner: Hashable) -> None:
        self.release(connection)
        counts = pool.counts_by_owner
        if len(pool) >= pool.capacity:
            highest_count = max(counts.values())
            victim = next(candidate for candidate in pool if counts[pool[candidate]] == highest_count)
            detail = f"evicted idle connection {victim.address}: {pool.name} pool is full (limit {pool.capacity})"
            self._evict(victim, "full", detail)
        pool[connection] = owner
        counts[owner] += 1
        connection.pool = pool

    def mark_closing(self, connection: Connection) -> None:
        """Make a connection that is only waiting for the remote side to close the first that its owner loses."""
        if connection.pool is not None:
            connection.pool.move_to_end(connection, last=False)

    def release(self, connection: Connection) -> None:
        """Remove a connection from its pool, if it is in one."""
        if (pool := connection.pool) is not None:
            owner = pool.pop(connection)
            pool.counts_by_owner[owner] -= 1
            if not pool.counts_by_owner[owner]:
                del pool.counts_by_owner[owner]
            connection.pool = None

    def enforce_memory_limit(self) -> None:
        """Evict connections until their memory usage is within the budgets."""
        self.bytes_since_check = 0
        self._evict_excess({**self.unauthenticated}, (), UNAUTHENTICATED_POOL_BYTES_MAX)
        self._evict_excess({**self.clients, **self.operators}, self.external_memory_usage(), CLIENT_MEMORY_BYTES_MAX)

    def _evict_excess(
        self, owners: dict[Connection, Hashable], external_usage: Iterable[tuple[Connection, int]], bytes_max: int
    ) -> None:
        usage = {connection: connection.buffered_bytes for connection in owners}
        for connection, size in external_usage:
            if connection in usage:
                usage[connection] += size
        for victim in select_evictions(usage, owners.get, bytes_max):
            self._evict(
                victim, "memory", f"evicted {victim.address} ({usage[victim]} bytes): client memory limit reached"
            )

    def _evict(self, connection: Connection, reason: str, detail: str) -> None:
        self.release(connection)
        self._rejections.record("client", reason, detail)
        connection.abort()
