"""Which commands begin now, and which wait: the bounds on open instances. [rule 75]

With steady load on one key, instances depend on each other in ever longer chains and components, and nothing ever runs
(EPaxos Revisited, section 4). So a replica has at most a few open instances of its own that write a key: what comes
meanwhile waits and goes together in the next one. A chain then holds at most that many instances of each replica,
however high the load, and batches grow instead.

    add ──> ready ──> take ──> an instance                       on_executed
                        │  a key is full                             │
                        └──────────> waits at that key <─────────────┘ back to ready, in the order in which they came

An instance travels in one message. So it holds `run_bytes` of commands at most, or a single request. When more
than that waits at a key, `take` cuts one instance after the other from it.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from paxos_twisted.common.limits import EPAXOS_OPEN_MAX, EPAXOS_OPEN_PER_KEY, LIMITS, Limits
from paxos_twisted.consensus.engine import Batch
from paxos_twisted.consensus.epaxos.interference import NOTHING, Access, Footprints, Key, joined
from paxos_twisted.protocol.command import NOOP, split_run

_ALL: Key = ()
"""Stands for the key of commands that touch everything."""


class Entry(NamedTuple):
    """One command that waits, with the no-ops behind it: a series and its slots stay together. An instance of nothing
    but no-ops would look like what a recovery decides when it finds no commands."""

    raw: bytes
    access: Access
    slots: int = 1
    """The command and its no-ops."""


class Intake:
    """Commands on their way into instances of this replica."""

    def __init__(self, footprints: Footprints, limits: Limits = LIMITS) -> None:
        self._limits = limits
        self._footprints = footprints
        self._ready: deque[tuple[Batch, list[Access]]] = deque()
        self._parked: dict[Key, list[Entry]] = {}
        self._long: dict[Key, None] = {}  # where more waits than one instance holds, and there was room: next one first
        self._is_turn_of_long = False
        # A client's later commands do not overtake its earlier ones: key of the client -> (where they wait, how many).
        self._clients: dict[Key, tuple[Key, int]] = {}
        self._open: dict[Key, int] = {}
        self._open_instances = 0
        self._open_bytes = 0
        self.waiting = 0
        """Commands that are ready or parked."""
        self.is_strict = False
        """Something has waited for long to be executed: begin nothing that meets an open instance of ours."""

    @property
    def parked(self) -> int:
        """Commands that wait at a key."""
        return sum(entry.slots for entries in self._parked.values() for entry in entries)

    def add(self, batch: Batch) -> None:
        """Take commands.

        Raises:
            msgspec.DecodeError: they are no commands of the application.
        """
        self._ready.append((batch, self._footprints(batch.body, batch.count)))
        self.waiting += batch.count

    def add_first(self, batch: Batch) -> None:
        """The same, before all that waits: these commands have been proposed once already."""
        self._ready.appendleft((batch, self._footprints(batch.body, batch.count)))
        self.waiting += batch.count

    def take(self) -> tuple[Batch, Access] | None:
        """The commands of the next instance, and what they touch; None when there are none, or must not be more."""
        while self._ready or self._long:
            if self._open_instances >= EPAXOS_OPEN_MAX or self._open_bytes >= self._limits.window_bytes:
                return None
            # In turns: a few busy keys could fill the window for ever, and so could all others.
            self._is_turn_of_long = not self._ready or (bool(self._long) and not self._is_turn_of_long)
            taken = self._take_parked() if self._is_turn_of_long else self._take_ready()
            if taken is not None:
                self.waiting -= taken[0].count
                return taken
        return None

    def begun(self, batch: Batch, access: Access) -> None:
        """An instance was begun."""
        for key in _keys_of(access):
            self._open[key] = self._open.get(key, 0) + 1
        self._open_instances += 1
        self._open_bytes += len(batch.body)

    def on_executed(self, body: bytes, access: Access) -> None:
        """An instance that was begun is executed, or has become a no-op: there is room at its keys."""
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
        """Begin less, or as usual."""
        if is_strict == self.is_strict:
            return
        self.is_strict = is_strict
        if not is_strict:
            for key in list(self._parked):
                self._on_room(key)

    def return_all(self) -> list[Batch]:
        """Hand back everything that was not begun."""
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
        """The next instance from what is ready; what must wait is parked."""
        batches, accesses = self._next_batches()
        batch = batches[0] if len(batches) == 1 else _concatenated(batches)
        access = joined(accesses)
        if not self._clients and not self._is_full(access):
            return batch, access
        return self._without_the_held(batch, accesses)

    def _take_parked(self) -> tuple[Batch, Access] | None:
        """The next instance from what waits at a key. The rest stays there: if all of it were looked at for each
        instance, that would take time with the square of its length."""
        place = next(iter(self._long))
        del self._long[place]
        if self._open.get(place, 0) >= self._limit:
            return None
        entries = self._parked[place]
        run = next(_runs(entries, self._limits.run_bytes))
        access = joined([entry.access for entry in run])
        if len(run) == len(entries) or self._is_full(access):
            # The last run may have company. Or something in this one must wait at another key, and then all that its
            # client has sent since must follow it there.
            self._release(place)
            return None
        del entries[: len(run)]
        self._forget_clients(run)
        self._long[place] = None
        return _batch(run), access

    def _next_batches(self) -> tuple[list[Batch], list[Access]]:
        """What is ready, as much as one instance may hold."""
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
        """Park the commands that must wait; return the others, if any."""
        limit, opened = self._limit, self._open
        free: list[Entry] = []
        for entry in _entries(batch, accesses):
            access = entry.access
            place = next((self._clients[key][0] for key in access.writes if key in self._clients), None)
            if place is None:
                full = (key for key in _keys_of(access) if opened.get(key, 0) >= limit)
                place = min(full, key=str, default=None)  # not the first: sets of strings have no order of their own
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
        """Another instance may write this key, at which something waits."""
        entries = self._parked[place]
        if len(next(_runs(entries, self._limits.run_bytes))) < len(entries):
            self._long[place] = None
        else:
            self._release(place)

    def _release(self, place: Key) -> None:
        """What waits at a key is ready again, before all else."""
        self._long.pop(place, None)
        entries = self._parked.pop(place)
        self._forget_clients(entries)
        for run in reversed(list(_runs(entries, self._limits.run_bytes))):
            accesses = [access for entry in run for access in (entry.access, *[NOTHING] * (entry.slots - 1))]
            self._ready.appendleft((_batch(run), accesses))

    def _forget_clients(self, entries: Sequence[Entry]) -> None:
        """These commands wait no longer."""
        for entry in entries:
            for key in entry.access.writes:
                if isinstance(key, tuple):
                    where, count = self._clients[key]
                    if count == 1:
                        del self._clients[key]
                    else:
                        self._clients[key] = (where, count - 1)


def _keys_of(access: Access) -> list[Key]:
    """The keys at which an instance is counted: those that it writes. Reads depend on nothing but writes, and the order
    of one client binds one column only, so neither makes a chain longer than the writes in it."""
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
    """Cut commands into what one instance may hold: `run_bytes`, or one request whatever its size."""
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
