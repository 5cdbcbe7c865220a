"""Admission control for local instances [rule 75].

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

from paxos_twisted.common.limits import EPAXOS_INFLIGHT_MAX, EPAXOS_INFLIGHT_PER_KEY_MAX, LIMITS, Limits
from paxos_twisted.consensus.engine import Batch
from paxos_twisted.consensus.epaxos.interference import AccessSet, FootprintDecoder, Key, merge_accesses
from paxos_twisted.protocol.command import split_run

_WILDCARD_KEY: Key = ()
"""Pseudo-key for commands that interfere with everything."""


class QueueEntry(NamedTuple):
    """A queued command."""

    raw: bytes
    access: AccessSet


class InstanceQueue:
    """Queue of commands waiting to be proposed in local instances."""

    def __init__(self, footprints: FootprintDecoder, limits: Limits = LIMITS) -> None:
        self._limits = limits
        self._footprints = footprints
        self._ready: deque[tuple[Batch, list[AccessSet]]] = deque()
        self._parked: dict[Key, list[QueueEntry]] = {}
        # Available keys with more parked commands than fit in one instance, in round-robin order.
        self._backlogged_keys: dict[Key, None] = {}
        self._is_backlog_turn = False
        # Maps a client key to (blocking key, parked count), to keep each client's commands in order.
        self._parked_clients: dict[Key, tuple[Key, int]] = {}
        self._in_flight_by_key: dict[Key, int] = {}
        self._in_flight_count = 0
        self._in_flight_bytes = 0
        self.queued_count = 0
        """The number of ready and parked commands."""
        self.is_throttled = False
        """Whether execution is stalled, which lowers the limit to one in-flight instance per key."""

    @property
    def parked_count(self) -> int:
        """The number of commands parked at a key."""
        return sum(map(len, self._parked.values()))

    def add(self, batch: Batch) -> None:
        """Append a batch to the queue.

        Raises:
            msgspec.DecodeError: The batch does not contain valid commands.
        """
        self._ready.append((batch, self._footprints(batch.body, batch.count)))
        self.queued_count += batch.count

    def add_first(self, batch: Batch) -> None:
        """Put a batch at the front of the queue for re-proposal."""
        self._ready.appendleft((batch, self._footprints(batch.body, batch.count)))
        self.queued_count += batch.count

    def take(self) -> tuple[Batch, AccessSet] | None:
        """Dequeue the next instance's commands and access set, or return None if none can start."""
        while self._ready or self._backlogged_keys:
            if self._in_flight_count >= EPAXOS_INFLIGHT_MAX or self._in_flight_bytes >= self._limits.window_bytes:
                return None
            # Alternate, so that neither the hot keys nor the other commands starve.
            self._is_backlog_turn = not self._ready or (bool(self._backlogged_keys) and not self._is_backlog_turn)
            result = self._take_parked() if self._is_backlog_turn else self._take_ready()
            if result is not None:
                self.queued_count -= result[0].count
                return result
        return None

    def on_started(self, batch: Batch, access: AccessSet) -> None:
        """Count a new instance against the in-flight limits."""
        for key in _limited_keys(access):
            self._in_flight_by_key[key] = self._in_flight_by_key.get(key, 0) + 1
        self._in_flight_count += 1
        self._in_flight_bytes += len(batch.body)

    def on_executed(self, body: bytes, access: AccessSet) -> None:
        """Release the capacity of an instance that was executed or became a no-op."""
        limit = self._per_key_limit
        freed: list[Key] = []
        for key in _limited_keys(access):
            remaining = self._in_flight_by_key[key] - 1
            if remaining:
                self._in_flight_by_key[key] = remaining
            else:
                del self._in_flight_by_key[key]
            if remaining < limit and key in self._parked:
                freed.append(key)
        self._in_flight_count -= 1
        self._in_flight_bytes -= len(body)
        for key in sorted(freed, key=str):
            self._on_key_available(key)

    def set_throttled(self, is_throttled: bool) -> None:
        """Turn throttling on or off. Turning it off rechecks all parked commands."""
        if is_throttled == self.is_throttled:
            return
        self.is_throttled = is_throttled
        if not is_throttled:
            for key in list(self._parked):
                self._on_key_available(key)

    def drain(self) -> list[Batch]:
        """Remove and return all queued commands."""
        batches = [batch for batch, _ in self._ready]
        batches += [_make_batch(entries) for entries in self._parked.values()]
        self._ready.clear()
        self._parked.clear()
        self._backlogged_keys.clear()
        self._parked_clients.clear()
        self.queued_count = 0
        return batches

    @property
    def _per_key_limit(self) -> int:
        return 1 if self.is_throttled else EPAXOS_INFLIGHT_PER_KEY_MAX

    def _is_full(self, access: AccessSet) -> bool:
        limit = self._per_key_limit
        in_flight = self._in_flight_by_key
        return any(in_flight.get(key, 0) >= limit for key in _limited_keys(access))

    def _take_ready(self) -> tuple[Batch, AccessSet] | None:
        """Build an instance from the ready commands, parking those that are blocked."""
        batches, accesses = self._next_batches()
        batch = batches[0] if len(batches) == 1 else _concatenate(batches)
        access = merge_accesses(accesses)
        if not self._parked_clients and not self._is_full(access):
            return batch, access
        return self._park_blocked(batch, accesses)

    def _take_parked(self) -> tuple[Batch, AccessSet] | None:
        """Build an instance from one key's backlog. The rest stays parked, since rescanning it would be quadratic."""
        blocking_key = next(iter(self._backlogged_keys))
        del self._backlogged_keys[blocking_key]
        if self._in_flight_by_key.get(blocking_key, 0) >= self._per_key_limit:
            return None
        entries = self._parked[blocking_key]
        run = next(_split_runs(entries, self._limits.run_bytes))
        access = merge_accesses([entry.access for entry in run])
        if len(run) == len(entries) or self._is_full(access):
            # The final run can be batched with other commands. If the run is blocked at another key, its clients' later
            # commands must move there with it.
            self._release(blocking_key)
            return None
        del entries[: len(run)]
        self._unpark_clients(run)
        self._backlogged_keys[blocking_key] = None
        return _make_batch(run), access

    def _next_batches(self) -> tuple[list[Batch], list[AccessSet]]:
        """Dequeue as many ready batches as fit in one instance."""
        batches: list[Batch] = []
        accesses: list[AccessSet] = []
        size = 0
        while self._ready and (not batches or size + len(self._ready[0][0].body) <= self._limits.run_bytes):
            batch, batch_accesses = self._ready.popleft()
            batches.append(batch)
            accesses += batch_accesses
            size += len(batch.body)
        return batches, accesses

    def _park_blocked(self, batch: Batch, accesses: list[AccessSet]) -> tuple[Batch, AccessSet] | None:
        """Park the blocked commands and return the rest, or None if all are blocked."""
        limit = self._per_key_limit
        in_flight = self._in_flight_by_key
        unblocked: list[QueueEntry] = []
        for entry in map(QueueEntry, split_run(batch.body, batch.count), accesses, strict=True):
            access = entry.access
            blocking_key = next(
                (self._parked_clients[key][0] for key in access.writes if key in self._parked_clients), None
            )
            if blocking_key is None:
                full_keys = (key for key in _limited_keys(access) if in_flight.get(key, 0) >= limit)
                blocking_key = min(full_keys, key=str, default=None)  # Set order is not deterministic.
            if blocking_key is None:
                unblocked.append(entry)
            else:
                self._park(blocking_key, entry)
        if not unblocked:
            return None
        return _make_batch(unblocked), merge_accesses([entry.access for entry in unblocked])

    def _park(self, blocking_key: Key, entry: QueueEntry) -> None:
        self._parked.setdefault(blocking_key, []).append(entry)
        for key in entry.access.writes:
            if isinstance(key, tuple):
                parked_at, count = self._parked_clients.get(key, (blocking_key, 0))
                self._parked_clients[key] = (parked_at, count + 1)

    def _on_key_available(self, blocking_key: Key) -> None:
        """Resume the commands parked at a key that has capacity again."""
        entries = self._parked[blocking_key]
        if len(next(_split_runs(entries, self._limits.run_bytes))) < len(entries):
            self._backlogged_keys[blocking_key] = None
        else:
            self._release(blocking_key)

    def _release(self, blocking_key: Key) -> None:
        """Move the commands parked at a key to the front of the ready queue."""
        self._backlogged_keys.pop(blocking_key, None)
        entries = self._parked.pop(blocking_key)
        self._unpark_clients(entries)
        for run in reversed(list(_split_runs(entries, self._limits.run_bytes))):
            self._ready.appendleft((_make_batch(run), [entry.access for entry in run]))

    def _unpark_clients(self, entries: Sequence[QueueEntry]) -> None:
        """Decrement the per-client parked counts for `entries`."""
        for entry in entries:
            for key in entry.access.writes:
                if isinstance(key, tuple):
                    parked_at, count = self._parked_clients[key]
                    if count == 1:
                        del self._parked_clients[key]
                    else:
                        self._parked_clients[key] = (parked_at, count - 1)


def _limited_keys(access: AccessSet) -> list[Key]:
    """Return the written keys that count toward the per-key limit.

    Reads depend only on writes, and session order constrains only one replica's log. Neither makes a chain longer than
    the writes in it.
    """
    keys = [key for key in access.writes if not isinstance(key, tuple)]
    if access.writes_all:
        keys.append(_WILDCARD_KEY)
    return keys


def _split_runs(entries: list[QueueEntry], run_bytes: int) -> Iterator[list[QueueEntry]]:
    """Split entries into runs of at most `run_bytes`. An oversized entry gets a run of its own."""
    first = 0
    size = 0
    for index, entry in enumerate(entries):
        if index > first and size + len(entry.raw) > run_bytes:
            yield entries[first:index]
            first = index
            size = 0
        size += len(entry.raw)
    yield entries[first:]


def _make_batch(entries: list[QueueEntry]) -> Batch:
    return Batch(b"".join(entry.raw for entry in entries), len(entries))


def _concatenate(batches: list[Batch]) -> Batch:
    return Batch(b"".join(batch.body for batch in batches), sum(batch.count for batch in batches))
