"""Leases and their timers.

Deadlines are not replicated. Each node starts a timer on its monotonic clock when it applies a grant or renewal, which
is after the client sent it, so no node's timer ends early. Every renewal takes a number that is never reused. `Expire`
names the renewal whose timer ended, and has no effect if a later one precedes it in the log.

A restore can bring back a lease whose lock has had other holders since. Leases from before a recovery are therefore
*orphaned*: their holders are told that they have expired, while their keys remain for one more TTL.
"""

from collections import Counter
from collections.abc import Callable
from itertools import takewhile
from typing import Final

import msgspec
from sortedcontainers import SortedList

from paxos_twisted.apps.etcd import errors
from paxos_twisted.apps.etcd.errors import RequestError
from paxos_twisted.apps.etcd.indexed_table import IndexedTable
from paxos_twisted.apps.etcd.limits import (
    ENTRY_OVERHEAD_BYTES,
    LEASE_TTL_MAX_S,
    LEASE_TTL_MIN_S,
    LEASES_MAX,
    USER_LEASES_MAX,
)
from paxos_twisted.apps.etcd.operations import Expire
from paxos_twisted.common.limits import DUE_OPERATIONS_MAX
from paxos_twisted.statemachine.tables.table import Table

LAST_ORPHANED: Final = 1
"""The key in the renewals table of the last renewal number before the latest recovery."""


class Lease(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A row of the lease table. The TTL is in seconds, and the owner is a user ID."""

    ttl: int
    owner: int
    renewal: int


class LeaseIndex:
    """The number of leases per owner, and this node's deadlines."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.counts: Counter[int] = Counter()
        self.deadlines: dict[int, float] = {}
        self.queue: SortedList[tuple[float, int]] = SortedList()
        self._clock = clock

    def update(self, lease_id: int, old: Lease | None, new: Lease | None) -> None:
        """Account for a granted, renewed or revoked lease."""
        if old is not None:
            self.counts[old.owner] -= 1
            self.queue.remove((self.deadlines.pop(lease_id), lease_id))
        if new is not None:
            self.counts[new.owner] += 1
            self.set_deadline(lease_id, self._clock() + new.ttl)

    def set_deadline(self, lease_id: int, deadline: float) -> None:
        """Start or move a timer."""
        if lease_id in self.deadlines:
            self.queue.remove((self.deadlines[lease_id], lease_id))
        self.deadlines[lease_id] = deadline
        self.queue.add((deadline, lease_id))


class LeaseManager:
    """The lease table, timed by a clock that returns monotonic seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.table: IndexedTable[int, Lease, LeaseIndex] = IndexedTable("leases", int, Lease, lambda: LeaseIndex(clock))
        self.table.row_overhead_bytes = ENTRY_OVERHEAD_BYTES
        self.renewals: Table[int, int] = Table("renewals", int, int, validate=False)
        """The last renewal number, under key 0."""
        self.renewals.is_charged = False
        self._clock = clock
        self._restarted_at = clock()

    def get_owned(self, lease_id: int, user_id: int) -> Lease | None:
        """Return a lease or None, or raise `RequestError` if the user is neither its owner nor the operator."""
        lease = self.table.get(lease_id)
        if lease is not None and user_id not in (0, lease.owner):
            raise RequestError(errors.PERMISSION_DENIED)
        return lease

    def get_renewable(self, lease_id: int, user_id: int) -> Lease | None:
        """Like `get_owned`, but return None for an orphaned lease."""
        lease = self.table.get(lease_id)
        if lease is None or lease.renewal <= self.renewals.get(LAST_ORPHANED, -1):
            return None
        return self.get_owned(lease_id, user_id)

    def list_renewable(self) -> tuple[int, ...]:
        """Return the IDs of the leases that are not orphaned, in ascending order."""
        last_orphaned = self.renewals.get(LAST_ORPHANED, -1)
        return tuple(lease_id for lease_id, lease in self.table.items() if lease.renewal > last_orphaned)

    def orphan_all(self) -> None:
        """Prevent the renewal of all existing leases."""
        self.renewals[LAST_ORPHANED] = self.renewals.get(0, 0)

    def grant(self, lease_id: int, ttl: int, user_id: int) -> int:
        """Create a lease and return its TTL, or raise `RequestError`."""
        if not lease_id:
            raise RequestError(errors.LEASE_NOT_FOUND)
        if ttl > LEASE_TTL_MAX_S:
            raise RequestError(errors.LEASE_TTL_TOO_LARGE)
        if lease_id in self.table:
            raise RequestError(errors.LEASE_EXISTS)
        if len(self.table) >= LEASES_MAX or (user_id and self.table.index.counts[user_id] >= USER_LEASES_MAX):
            raise RequestError(errors.TOO_MANY_LEASES)
        return self._write(lease_id, max(ttl, LEASE_TTL_MIN_S), user_id)

    def renew(self, lease_id: int, user_id: int) -> int:
        """Restart a lease's timer and return its TTL, or 0 if the lease does not exist or is orphaned."""
        lease = self.get_renewable(lease_id, user_id)
        return 0 if lease is None else self._write(lease_id, lease.ttl, lease.owner)

    def restart_timers(self) -> None:
        """Give every lease its full TTL, in constant time. Each timer is moved when its old deadline passes."""
        self._restarted_at = self._clock()

    def get_remaining_s(self, lease_id: int) -> int:
        """Return the whole seconds until an existing lease's deadline on this node."""
        return max(0, int(self._get_deadline(lease_id) - self._clock()))

    def find_expired(self) -> list[Expire]:
        """Return commands for the leases that have been overdue the longest."""
        now = self._clock()
        index = self.table.index
        expired = []
        for _, lease_id in list(takewhile(lambda timer: timer[0] < now, index.queue.islice(0, DUE_OPERATIONS_MAX))):
            deadline = self._get_deadline(lease_id)
            if deadline < now:
                expired.append(Expire(lease_id, self.table[lease_id].renewal))
            else:
                index.set_deadline(lease_id, deadline)
        return expired

    def _get_deadline(self, lease_id: int) -> float:
        return max(self.table.index.deadlines[lease_id], self._restarted_at + self.table[lease_id].ttl)

    def _write(self, lease_id: int, ttl: int, owner: int) -> int:
        self.renewals[0] = renewal = self.renewals.get(0, 0) + 1
        self.table[lease_id] = Lease(ttl, owner, renewal)
        return ttl
