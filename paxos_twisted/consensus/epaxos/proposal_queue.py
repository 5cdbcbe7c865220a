"""Admission control for local instances. [rule 75]

Under sustained load on one key, dependency chains can grow without bound and starve execution (EPaxos Revisited,
section 4). Each replica therefore limits its in-flight instances per written key. Further commands are parked at that
key and batched into a later instance, so higher load produces larger batches instead of longer chains::

    add ──> ready ──> take ──> instance                   on_executed
                        │  key at its limit                   │
                        └──────────> parked at the key <──────┘ back to ready, in arrival order

An instance is sent in one message, so it holds at most `run_bytes` of commands, or a single larger request. `take`
splits a larger backlog into successive instances.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from paxos_twisted.common.limits import EPAXOS_OPEN_MAX, EPAXOS_OPEN_PER_KEY, LIMITS, Limits
from paxos_twisted.consensus.engine import Batch
from paxos_twisted.consensus.epaxos.interference import NOTHING, Access, Footprints, Key, joined
from paxos_twisted.protocol.command import NOOP, split_run

_ALL: Key = ()
"""Pseudo-key for commands that interfere with everything."""


class Entry(NamedTuple):
    """A queued command with its trailing no-op padding.

    The two stay together, because an instance with only no-ops could be mistaken for the result of a recovery.
    """

    raw: bytes
    access: Access
    slots: int = 1
    """The number of slots, including padding."""


class Intake:
    """Queue of commands waiting to be proposed in local instances."""

    def __init__(self, footprints: Footprints, limits: Limits = LIMITS) -> None:
        self._limits = limits
        self._footprints = footprints
        self._ready: deque[tuple[Batch, list[Access]]] = deque()
        self._parked: dict[Key, list[Entry]] = {}
        # Available keys with more parked commands than fit in one instance, in round-robin order.
        self._long: dict[Key, None] = {}
        self._is_turn_of_long = False
        # Maps a client key to (blocking key, parked count), to keep each client's commands in order.
        self._clients: dict[Key, tuple[Key, int]] = {}
        self._open: dict[Key, int] = {}
        self._open_instances = 0
        self._open_bytes = 0
        self.waiting = 0
        """The number of ready and parked commands."""
        self.is_strict = False
        """Whether execution is stalled, which lowers the limit to one in-flight instance per key."""

    @property
    def parked(self) -> int:
        """The number of commands parked at a key."""
        return sum(entry.slots for entries in self._parked.values() for entry in entries)

    def add(self, batch: Batch) -> None:
        """Append a batch to the queue.

        Raises:
            msgspec.DecodeError: The batch does not contain valid commands.
        """
        self._ready.append((batch, self._footprints(batch.body, batch.count)))
        self.waiting += batch.count

    def add_first(self, batch: Batch) -> None:
        """Put a batch at the front of the queue for re-proposal."""
        self._ready.appendleft((batch, self._footprints(batch.body, batch.count)))
        self.waiting += batch.count

    def take(self) -> tuple[Batch, Access] | None:
        """Dequeue the next instance's commands and access set, or return None if none can start."""
        while self._ready or self._long:
            if self._open_instances >= EPAXOS_OPEN_MAX or self._open_bytes >= self._limits.window_bytes:
                return None
            # Alternate, so that neither the hot keys nor the other commands starve.
            self._is_turn_of_long = not self._ready or (bool(self._long) and not self._is_turn_of_long)
            taken = self._take_parked() if self._is_turn_of_long else self._take_ready()
            if taken is not None:
                self.waiting -= taken[0].count
                return taken
        return None

    def begun(self, batch: Batch, access: Access) -> None:
        """Count a new instance against the in-flight limits."""
        for key in _keys_of(access):
            self._open[key] = self._open.get(key, 0) + 1
        self._open_instances += 1
        self._open_bytes += len(batch.body)

    def on_executed(self, body: bytes, access: Access) -> None:
        """Release the capacity of an instance that was executed or became a no-op."""
        limit = self._limit
        freed: list[Key] = []
        for key in _keys_of(access):
            left = self._open[key] - 1
            if left:
                self._open[key] = left
            else:
                del self._open[key]
            if left < limit and key in self._parked:
                freed.append(key)
        self._open_instances -= 1
        self._open_bytes -= len(body)
        for key in sorted(freed, key=str):
            self._on_room(key)

    def set_strict(self, is_strict: bool) -> None:
        """Turn throttling on or off. Turning it off rechecks all parked commands."""
        if is_strict == self.is_strict:
            return
        self.is_strict = is_strict
        if not is_strict:
            for key in list(self._parked):
                self._on_room(key)

    def return_all(self) -> list[Batch]:
        """Remove and return all queued commands."""
        batches = [batch for batch, _ in self._ready]
        batches += [_batch(entries) for entries in self._parked.values()]
        self._ready.clear()
        self._parked.clear()
        self._long.clear()
        self._clients.clear()
        self.waiting = 0
        return batches

    @property
    def _limit(self) -> int:
        return 1 if self.is_strict else EPAXOS_OPEN_PER_KEY

    def _is_full(self, access: Access) -> bool:
        limit, opened = self._limit, self._open
        return any(opened.get(key, 0) >= limit for key in _keys_of(access))

    def _take_ready(self) -> tuple[Batch, Access] | None:
        """Build an instance from the ready commands, parking those that are blocked."""
        batches, accesses = self._next_batches()
        batch = batches[0] if len(batches) == 1 else _concatenated(batches)
        access = joined(accesses)
        if not self._clients and not self._is_full(access):
            return batch, access
        return self._without_the_held(batch, accesses)

    def _take_parked(self) -> tuple[Batch, Access] | None:
        """Build an instance from one key's backlog. The rest stays parked, since rescanning it would be quadratic."""
        place = next(iter(self._long))
        del self._long[place]
        if self._open.get(place, 0) >= self._limit:
            return None
        entries = self._parked[place]
        run = next(_runs(entries, self._limits.run_bytes))
        access = joined([entry.access for entry in run])
        if len(run) == len(entries) or self._is_full(access):
            # The final run can be batched with other commands. If the run is blocked at another key, its clients' later
            # commands must move there with it.
            self._release(place)
            return None
        del entries[: len(run)]
        self._forget_clients(run)
        self._long[place] = None
        return _batch(run), access

    def _next_batches(self) -> tuple[list[Batch], list[Access]]:
        """Dequeue as many ready batches as fit in one instance."""
        batches: list[Batch] = []
        accesses: list[Access] = []
        size = 0
        while self._ready and (not batches or size + len(self._ready[0][0].body) <= self._limits.run_bytes):
            batch, touched = self._ready.popleft()
            batches.append(batch)
            accesses += touched
            size += len(batch.body)
        return batches, accesses

    def _without_the_held(self, batch: Batch, accesses: list[Access]) -> tuple[Batch, Access] | None:
        """Park the blocked commands and return the rest, or None if all are blocked."""
        limit, opened = self._limit, self._open
        free: list[Entry] = []
        for entry in _entries(batch, accesses):
            access = entry.access
            place = next((self._clients[key][0] for key in access.writes if key in self._clients), None)
            if place is None:
                full = (key for key in _keys_of(access) if opened.get(key, 0) >= limit)
                place = min(full, key=str, default=None)  # Set order is not deterministic.
            if place is None:
                free.append(entry)
            else:
                self._park(place, entry)
        if not free:
            return None
        return _batch(free), joined([entry.access for entry in free])

    def _park(self, place: Key, entry: Entry) -> None:
        self._parked.setdefault(place, []).append(entry)
        for key in entry.access.writes:
            if isinstance(key, tuple):
                where, count = self._clients.get(key, (place, 0))
                self._clients[key] = (where, count + 1)

    def _on_room(self, place: Key) -> None:
        """Resume the commands parked at a key that has capacity again."""
        entries = self._parked[place]
        if len(next(_runs(entries, self._limits.run_bytes))) < len(entries):
            self._long[place] = None
        else:
            self._release(place)

    def _release(self, place: Key) -> None:
        """Move the commands parked at a key to the front of the ready queue."""
        self._long.pop(place, None)
        entries = self._parked.pop(place)
        self._forget_clients(entries)
        for run in reversed(list(_runs(entries, self._limits.run_bytes))):
            accesses = [access for entry in run for access in (entry.access, *[NOTHING] * (entry.slots - 1))]
            self._ready.appendleft((_batch(run), accesses))

    def _forget_clients(self, entries: Sequence[Entry]) -> None:
        """Decrement the per-client parked counts for `entries`."""
        for entry in entries:
            for key in entry.access.writes:
                if isinstance(key, tuple):
                    where, count = self._clients[key]
                    if count == 1:
                        del self._clients[key]
                    else:
                        self._clients[key] = (where, count - 1)


def _keys_of(access: Access) -> list[Key]:
    """Return the written keys that count toward the per-key limit.

    Reads depend only on writes, and session order constrains only one replica's log. Neither makes a chain longer than
    the writes in it.
    """
    keys = [key for key in access.writes if not isinstance(key, tuple)]
    if access.writes_all:
        keys.append(_ALL)
    return keys


def _entries(batch: Batch, accesses: list[Access]) -> Iterator[Entry]:
    commands = split_run(batch.body, batch.count)
    first = 0
    for end in range(1, batch.count + 1):
        if end == batch.count or commands[end] != NOOP:
            yield Entry(b"".join(commands[first:end]), accesses[first], end - first)
            first = end


def _runs(entries: list[Entry], run_bytes: int) -> Iterator[list[Entry]]:
    """Split entries into runs of at most `run_bytes`. An oversized entry gets a run of its own."""
    first = size = 0
    for index, entry in enumerate(entries):
        if index > first and size + len(entry.raw) > run_bytes:
            yield entries[first:index]
            first, size = index, 0
        size += len(entry.raw)
    yield entries[first:]


def _batch(entries: list[Entry]) -> Batch:
    return Batch(b"".join(entry.raw for entry in entries), sum(entry.slots for entry in entries))


def _concatenated(batches: list[Batch]) -> Batch:
    return Batch(b"".join(batch.body for batch in batches), sum(batch.count for batch in batches))
