"""Watches, served from the local replica's history.

A watcher is a key range and a position in the history. No events are queued. A client that stops reading falls behind,
and is canceled once its next event has been compacted. Two phases alternate:

1. *Dispatch* looks up each new change in an index, and wakes the watchers of the matching ranges.
2. *Delivery* gives the next user a share of work, in which its writable streams send the events of woken watchers.

Both are generators that yield the cost of each step, in units of about a microsecond. `WatchHub.push` suspends them
when the turn's budget is spent, so the store and the set of watchers may change at any `yield`.

Watchers that are *catching up* wait in separate queues. They get one short slice of work per reactor turn, after the
*current* watchers have been served or have used a whole turn's budget.

A request takes several turns and waits for a slice in each, so slices must be short. But with a small fixed size, or
with strict priority for current watchers, a watcher on a busy node would never catch up. A slice therefore grows with
the load: it takes half as long as the other work since the previous one, between `CATCH_UP_COST_MIN` and `TURN_COST`.
"""

from abc import ABC, abstractmethod
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from itertools import chain
from math import inf
from typing import Final, NamedTuple, Protocol

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from paxos_twisted.apps.etcd.errors import PERMISSION_DENIED, Code
from paxos_twisted.apps.etcd.executor import measure_result
from paxos_twisted.apps.etcd.operations import OPEN_END, Failure
from paxos_twisted.apps.etcd.permissions import list_watch_permissions
from paxos_twisted.apps.etcd.store import Change
from paxos_twisted.common.limits import CLIENT_MEMORY_BYTES_MAX
from paxos_twisted.server.clients.round_robin import RoundRobinQueue
from paxos_twisted.server.clients.shared_budget import SharedBudget
from paxos_twisted.server.etcd.watches.history import Event, HistoryReader
from paxos_twisted.server.etcd.watches.index import RangeIndex
from paxos_twisted.statemachine.users import UserTable

TURN_COST: Final = 3000
"""Amount of work after which watches yield to the reactor."""

SHARE_COST: Final = 2000
"""Amount of work after which a user yields to the other users, at the end of a revision."""

CATCH_UP_COST_MIN: Final = 200
"""Size of a catch-up slice on an otherwise idle node. A request takes several turns, and waits for a slice in each."""

CATCH_UP_COST_PER_S: Final = 500_000
"""Size of a slice per second of other work since the previous one, so that watchers also catch up on a busy node."""

INITIAL_LAG_MAX: Final = 64
"""Number of changes by which a new watcher can be behind and be current. Clients watch from their last read."""

LAG_MAX: Final = 2048
"""Number of changes by which a watcher can still be behind after a response and remain current."""

EVENT_COST: Final = 5
MESSAGE_COST: Final = 20

RESPONSE_BYTES: Final = 16 * 1024
"""Size at which a response ends with the current revision."""

WATCHER_BYTES: Final = 2048
"""Approximate memory usage of a watcher with a range of its own, excluding keys."""

WATCH_MEMORY_BYTES_MAX: Final = CLIENT_MEMORY_BYTES_MAX // 2
"""Maximum memory for the watchers of a node. One user can have half of it, or about 16,000 watchers."""

MATCHES_MAX: Final = 32
"""Number of matching positions that a range remembers. A watcher that is further behind scans the history."""

_LOWEST_KEY: Final = b"\0"
"""The key that stands for the empty one in a watch, as in etcd."""

EMPTY_RANGE: Final = Failure(Code.INVALID_ARGUMENT, "mvcc: watcher range is empty")
TOO_MANY_WATCHERS: Final = Failure(
    Code.RESOURCE_EXHAUSTED, "etcdserver: too many watchers on this node; cancel some, or watch a prefix"
)

_log = Logger()


@dataclass(slots=True, eq=False)
class _WatchedRange:
    key: bytes
    range_end: bytes
    known_from: int
    """The position from which `matches` is complete."""
    matches: list[int] = field(default_factory=list)
    idle: dict[Watcher, None] = field(default_factory=dict)
    """The watchers that have received all dispatched changes."""
    watcher_count: int = 0

    def contains(self, key: bytes) -> bool:
        end = self.range_end
        return self.key <= key and (key < end or end == OPEN_END) if end else key == self.key

    def record_match(self, position: int) -> None:
        self.matches.append(position)
        if len(self.matches) > MATCHES_MAX:
            self.known_from = self.matches.pop(0) + 1

    def skip_unmatched(self, position: int, end: int) -> int:
        """Return the first position from `position` that may match, given that dispatch has reached `end`."""
        if position < self.known_from:
            return position
        index = bisect_left(self.matches, position)
        return self.matches[index] if index < len(self.matches) else max(position, end)

    def wake(self, position: int) -> None:
        idle, self.idle = self.idle, {}
        for watcher in idle:
            watcher.position = max(watcher.position, position)
            watcher.wake(watcher)


@dataclass(slots=True, eq=False)
class Watcher:
    """A range, the options of its watch, and a position in the history."""

    watch_id: int
    range: _WatchedRange
    start_revision: int
    position: int
    """The next position to examine. It is not advanced while the watcher is idle."""
    wake: Callable[[Watcher], None]
    wants_puts: bool = True
    wants_deletes: bool = True
    previous_after: float = inf
    """The revision after which events include the previous version. etcd omits it if it has been compacted."""
    wants_fragments: bool = False
    wants_progress: bool = False
    has_sent_events: bool = False
    """Whether events were sent in the current progress interval."""
    is_catching_up: bool = False
    """Whether the watcher has been too far behind since it was last idle."""
    is_canceled: bool = False

    def select(self, history: HistoryReader, change: Change) -> Event | None:
        """Return the event that the watcher receives for a change, if any."""
        if change.revision < self.start_revision or not self.range.contains(change.key):
            return None
        event = history.get_event(change)
        if not (self.wants_puts if event.kv.version else self.wants_deletes):
            return None
        return event if change.revision > self.previous_after else Event(event.kv, None)


def measure_event(event: Event) -> int:
    """Return the size that an event adds to a response."""
    return measure_result(event.kv) + (0 if event.prev_kv is None else measure_result(event.prev_kv))


class ChangeDispatcher:
    """Matcher of new changes against the watched ranges and the keys that lock requests await."""

    def __init__(self, history: HistoryReader) -> None:
        self.history = history
        self.store = store = history.store
        self.position = store.end_position
        """The position of the next change to dispatch."""
        self.revision = store.revision
        """The revision up to which all changes have been dispatched."""
        self._index: RangeIndex[_WatchedRange] = RangeIndex()
        self._listeners: dict[bytes, dict[Callable[[], None], None]] = {}

    @property
    def is_needed(self) -> bool:
        """Whether there are any watchers or listeners."""
        return bool(self._index.values or self._listeners)

    def add_listener(self, key: bytes, callback: Callable[[], None]) -> None:
        """Call `callback` whenever `key` may have changed."""
        self._listeners.setdefault(key, {})[callback] = None

    def remove_listener(self, key: bytes, callback: Callable[[], None]) -> None:
        """Undo `add_listener`."""
        del self._listeners[key][callback]
        if not self._listeners[key]:
            del self._listeners[key]

    def acquire_range(self, key: bytes, range_end: bytes) -> _WatchedRange:
        """Return the shared entry of a range, and count one more watcher of it."""
        watched = self._index.values.get((key, range_end))
        if watched is None:
            watched = _WatchedRange(key, range_end, self.position)
            self._index.add(key, range_end, watched)
        watched.watcher_count += 1
        return watched

    def release_range(self, watched: _WatchedRange) -> None:
        """Undo `acquire_range`."""
        watched.watcher_count -= 1
        if not watched.watcher_count:
            self._index.remove(watched.key, watched.range_end)

    def dispatch(self) -> Iterator[int]:
        """Dispatch the changes up to the current revision."""
        store = self.store
        index = self._index
        end, revision = store.end_position, store.revision
        if not self.is_needed:
            self.position = end
        while (position := self.position) < end:
            if position < self.history.start_position:
                end, revision = store.end_position, store.revision
                yield from self._skip_gap()
                continue
            self.position += 1
            key = self.history.get_change(position).key
            cost = (EVENT_COST if store.tombstones.index.by_key else 1) + index.lookup_count // 4
            for watched in index.find_candidates(key):
                cost += 1
                if watched.contains(key):
                    watched.record_match(position)
                    watched.wake(position)
            if key in self._listeners:
                yield from self._notify(key)
            yield cost
        self.revision = revision

    def _skip_gap(self) -> Iterator[int]:
        """Wake all watchers and listeners, because undispatched changes were freed or skipped by a snapshot."""
        position, self.position = self.position, self.history.start_position
        for watched in self._index.values.values():
            watched.known_from = self.position
            watched.matches = []
            watched.wake(position)
        for key in list(self._listeners):
            yield from self._notify(key)

    def _notify(self, key: bytes) -> Iterator[int]:
        for callback in list(self._listeners.get(key, ())):
            if callback in self._listeners.get(key, ()):
                callback()
                yield MESSAGE_COST


class WatchCaller(Protocol):
    """A client connection."""

    handler_bytes: int
    """The memory that it uses for watchers, among other things."""


class WatchCall(Protocol):
    """The channel to the client of a stream."""

    @property
    def caller(self) -> WatchCaller: ...

    @property
    def is_blocked(self) -> bool:
        """Whether the stream must stop sending until `on_writable`."""

    @property
    def is_stalled(self) -> bool:
        """Whether the client has stopped reading, so that no history is retained for it."""

    def finish(self, code: Code, message: str) -> None:
        """Close the stream, so that the client resumes on another node."""


class StreamResources(NamedTuple):
    """The parts of a `WatchHub` that its streams use."""

    dispatcher: ChangeDispatcher
    users: UserTable
    budget: SharedBudget
    """The node's memory budget for watchers."""
    schedule: Callable[[BaseWatchStream], None]
    """Requests a call of `deliver`."""


class BaseWatchStream(ABC):
    """The watchers of one user on one channel. Subclasses implement a wire protocol."""

    def __init__(self, call: WatchCall, user_id: int, resources: StreamResources) -> None:
        self.call = call
        self._user_id = user_id
        self.owner: object = user_id or call.caller
        self._dispatcher, self._users, self._budget, self._schedule = resources
        self._history = self._dispatcher.history
        self._store = self._dispatcher.store
        self._watchers: dict[int, Watcher] = {}
        self._woken: OrderedDict[Watcher, None] = OrderedDict()
        self._catching_up: OrderedDict[Watcher, None] = OrderedDict()
        self._serving: Watcher | None = None  # The watcher whose response is being built.

    @property
    def can_catch_up(self) -> bool:
        """Whether `catch_up` has work to do."""
        return bool(self._catching_up) and not self.call.is_blocked

    def on_writable(self) -> None:
        """Resume delivery."""
        self._schedule(self)

    def notify_progress(self) -> None:
        """End the current progress interval, if the protocol has one."""
        return

    def list_permissions(self) -> Iterator[str]:
        """Yield the permissions that the current watchers require."""
        for watched in {watcher.range for watcher in self._watchers.values()}:
            yield from list_watch_permissions(watched.key, watched.range_end)

    def list_positions(self) -> Iterator[int]:
        """Yield the positions of the watchers that are behind."""
        watchers = self._serving, *self._woken, *self._catching_up
        return (watcher.position for watcher in watchers if watcher is not None)

    def close(self) -> None:
        """Remove all watchers."""
        for watcher in list(self._watchers.values()):
            self._remove(watcher)

    def deliver(self, cost_max: int) -> Iterator[int]:
        """Send dispatched events to the current watchers, followed by any progress notifications."""
        return self._serve(self._woken, cost_max)

    def catch_up(self, cost_max: int) -> Iterator[int]:
        """Do the same as `deliver` for the watchers that are catching up."""
        return self._serve(self._catching_up, cost_max)

    def _serve(self, queue: OrderedDict[Watcher, None], cost_max: int) -> Iterator[int]:
        spent = 0
        while queue and not self.call.is_blocked and spent < cost_max:
            self._serving, _ = queue.popitem(last=False)
            was_current = not self._serving.is_catching_up
            for cost in self._send_events(self._serving, cost_max):
                spent += cost
                yield cost
            self._serving = None
            if was_current and self._catching_up and self.call.is_blocked:
                # Otherwise, current watchers could fill a slow client's buffer whenever it has room.
                self._woken[self._catching_up.popitem(last=False)[0]] = None
        if self._woken and not self.call.is_blocked:
            self._schedule(self)

    def _check_range(self, key: bytes, range_end: bytes) -> Failure | None:
        """Return the reason to reject a new watcher, if any."""
        key = key or _LOWEST_KEY
        if not self._users.has_permission(self._user_id, list_watch_permissions(key, range_end)):
            return PERMISSION_DENIED
        if range_end not in (b"", OPEN_END) and key >= range_end:
            return EMPTY_RANGE
        return None if self._budget.allows(self.owner, _measure_watcher(key, range_end)) else TOO_MANY_WATCHERS

    def _add(self, watch_id: int, key: bytes, range_end: bytes, start_revision: int) -> Watcher:
        """Create a watcher, which receives no events until `_start`."""
        key = key or _LOWEST_KEY
        store = self._store
        watched = self._dispatcher.acquire_range(key, range_end)
        position = store.end_position if start_revision > store.revision else store.find_position(start_revision)
        watcher = self._watchers[watch_id] = Watcher(watch_id, watched, start_revision, position, self._wake)
        self._charge(_measure_watcher(key, range_end))
        return watcher

    def _start(self, watcher: Watcher) -> None:
        if watcher.start_revision < self._store.compact_revision:
            self._cancel_compacted(watcher)
        else:
            self._history.keep_from(watcher.position)
            self._enqueue(watcher, INITIAL_LAG_MAX)
            self._schedule(self)

    def _wake(self, watcher: Watcher) -> None:
        self._woken[watcher] = None
        self._schedule(self)

    def _enqueue(self, watcher: Watcher, lag_max: int) -> None:
        end = self._dispatcher.position
        if end - watcher.range.skip_unmatched(watcher.position, end) > lag_max:
            watcher.is_catching_up = True
        (self._catching_up if watcher.is_catching_up else self._woken)[watcher] = None

    def _requeue(self, watcher: Watcher, *, is_idle: bool) -> None:
        if is_idle:
            watcher.is_catching_up = False
            watcher.range.idle[watcher] = None
        else:
            self._enqueue(watcher, LAG_MAX)

    def _send_events(self, watcher: Watcher, cost_max: int) -> Iterator[int]:
        """Send at most one response of whole revisions, and then requeue the watcher or mark it as idle."""
        history = self._history
        watched = watcher.range
        end = self._dispatcher.position
        events: list[Event] = []
        size = spent = revision = position = 0
        while not watcher.is_canceled:
            position = watcher.position = watched.skip_unmatched(watcher.position, end)
            if position >= end:
                revision = self._dispatcher.revision
                break
            if position < history.start_position:
                if watcher.start_revision < self._store.compact_revision:
                    self._cancel_compacted(watcher)
                watcher.position = history.start_position
                continue
            change = history.get_change(position)
            if self._is_response_full(size, spent, cost_max):
                if change.revision == revision:  # The rest of the revision is read while the response is sent.
                    watcher.position = history.find_position(revision + 1)
                break
            watcher.position += 1
            cost = 1
            if (event := watcher.select(history, change)) is not None:
                events.append(event)
                revision = change.revision
                size += measure_event(event)
                cost += EVENT_COST
            spent += cost
            yield cost
        if not watcher.is_canceled:
            self._requeue(watcher, is_idle=watcher.position >= end)
            if events:
                self._respond(watcher, events, size, revision, position)
        yield MESSAGE_COST + min(size, RESPONSE_BYTES) // 512

    def _is_response_full(self, size: int, cost: int, cost_max: int) -> bool:
        return size >= RESPONSE_BYTES or cost >= cost_max

    @abstractmethod
    def _respond(self, watcher: Watcher, events: list[Event], size: int, revision: int, position: int) -> None:
        """Send the events before `position`. The changes from there to `watcher.position` complete `revision`."""

    @abstractmethod
    def _cancel_compacted(self, watcher: Watcher) -> None:
        """Remove a watcher whose next event may have been compacted, and notify the client."""

    def _remove(self, watcher: Watcher) -> None:
        watcher.is_canceled = True
        del self._watchers[watcher.watch_id]
        self._woken.pop(watcher, None)
        self._catching_up.pop(watcher, None)
        watcher.range.idle.pop(watcher, None)
        self._dispatcher.release_range(watcher.range)
        self._charge(-_measure_watcher(watcher.range.key, watcher.range.range_end))

    def _charge(self, size: int) -> None:
        self._budget.charge(self.owner, size)
        self.call.caller.handler_bytes += size


def _measure_watcher(key: bytes, range_end: bytes) -> int:
    return WATCHER_BYTES + len(key) + len(range_end)


class WatchHub:
    """Scheduler of dispatch and delivery for all watch streams of a node."""

    def __init__(self, history: HistoryReader, users: UserTable, clock: IReactorTime) -> None:
        self.dispatcher = ChangeDispatcher(history)
        self.resources = StreamResources(self.dispatcher, users, SharedBudget(WATCH_MEMORY_BYTES_MAX), self._schedule)
        self.may_deliver: Callable[[], bool] = lambda: False
        """Returns whether the current epoch's driver permits watches."""
        self._clock = clock
        self._streams: dict[BaseWatchStream, None] = {}
        self._scheduled: RoundRobinQueue[BaseWatchStream] = RoundRobinQueue()
        self._catching_up: RoundRobinQueue[BaseWatchStream] = RoundRobinQueue()
        self._slice_cost = 0  # The size of the catch-up slice that is due or running, or 0.
        self._is_slice_requested = False  # Set until the slice has ended.
        self._work: Iterator[int] | None = None  # Set while the work is running or suspended.
        self._remaining_cost = TURN_COST

    def add_stream(self, stream: BaseWatchStream) -> None:
        """Serve a stream that was created with `resources`, until `close_stream`."""
        self._streams[stream] = None

    def close_stream(self, stream: BaseWatchStream) -> None:
        """Release a stream and its watchers."""
        del self._streams[stream]
        self._scheduled.discard(stream)
        self._catching_up.discard(stream)
        stream.close()

    def notify_progress(self) -> None:
        """Send the current revision to the watchers with `progress_notify` that had no events since the last call."""
        for stream in list(self._streams):
            stream.notify_progress()

    def update_retention(self) -> Iterator[None]:
        """Retain the history that the clients that are reading still need. Each step visits one stream."""
        history = self.dispatcher.history
        history.start_update(self.dispatcher.position)
        for stream in list(self._streams):
            if not stream.call.is_stalled:
                history.keep_from(min(stream.list_positions(), default=self.dispatcher.position))
            yield
        history.finish_update()

    def push(self) -> None:
        """Deliver new events, continuing in later reactor turns if there are too many."""
        if self._work is None:
            self._work = self._generate_work()
            self._run(self._work)

    def _schedule(self, stream: BaseWatchStream) -> None:
        self._scheduled.add(stream)
        self.push()

    def _request_slice(self) -> None:
        if self._catching_up and not self._is_slice_requested:
            self._is_slice_requested = True
            self._clock.callLater(0, self._grant_slice, self._clock.seconds())

    def _grant_slice(self, requested_at: float) -> None:
        earned = int((self._clock.seconds() - requested_at) * CATCH_UP_COST_PER_S)
        self._slice_cost = min(max(earned, CATCH_UP_COST_MIN), TURN_COST)
        self.push()

    def _generate_work(self) -> Iterator[int]:
        dispatcher = self.dispatcher
        spent = 0  # On current watchers, while a slice was due.
        while self._scheduled or self._slice_cost or dispatcher.revision != dispatcher.store.revision:
            yield from dispatcher.dispatch()
            if self._scheduled and spent < TURN_COST:
                cost = yield from self._serve_next_user(self._scheduled, BaseWatchStream.deliver, SHARE_COST)
                spent += cost if self._slice_cost else 0
            elif self._slice_cost:
                spent = 0
                yield from self._run_slice()

    def _run_slice(self) -> Iterator[int]:
        spent = 0
        while self._catching_up and spent < self._slice_cost:
            spent += yield from self._serve_next_user(self._catching_up, BaseWatchStream.catch_up, self._slice_cost)
        self._slice_cost = 0
        self._is_slice_requested = False
        self._request_slice()

    def _serve_next_user(
        self,
        queue: RoundRobinQueue[BaseWatchStream],
        serve: Callable[[BaseWatchStream, int], Iterator[int]],
        cost_max: int,
    ) -> Generator[int, None, int]:
        """Serve one user's streams until about `cost_max` has been spent, and return the actual cost."""
        spent = 0
        for stream in queue.pop_next_owner():
            for cost in chain(serve(stream, cost_max), (EVENT_COST,)):  # A stream without events takes time too.
                spent += cost
                yield cost
            if stream.can_catch_up:
                self._catching_up.add(stream)
                self._request_slice()
            if spent >= cost_max:
                break
        return spent

    def _run(self, work: Iterator[int]) -> None:
        try:
            if self._streams and not self.may_deliver():
                for stream in list(self._streams):
                    stream.call.finish(Code.UNAVAILABLE, "etcdserver: server stopped")
            for cost in work:
                self._remaining_cost -= cost
                if self._remaining_cost <= 0:
                    self._remaining_cost = TURN_COST
                    self._clock.callLater(0, self._run, work)
                    return
        except Exception:  # Events may have been skipped, so the clients must resume from their own positions.
            _log.failure("cannot deliver watch events")
            for stream in list(self._streams):
                stream.call.finish(Code.INTERNAL, "etcdserver: cannot deliver watch events")
        self._work = None
