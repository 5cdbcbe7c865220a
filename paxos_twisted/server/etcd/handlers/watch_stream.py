"""The `Watch` stream of the etcd API."""

from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final

from paxos_twisted.apps.etcd.errors import COMPACTED, PERMISSION_DENIED
from paxos_twisted.server.etcd import failures, pb
from paxos_twisted.server.etcd.calls import Call, LazyMessage, Part
from paxos_twisted.server.etcd.conversion import ResponseFactory, fill_key_value
from paxos_twisted.server.etcd.responses.paced_results import split_into_parts
from paxos_twisted.server.etcd.watches.history import KEYS_PER_STEP, Event, HistoryReader
from paxos_twisted.server.etcd.watches.hub import (
    MESSAGE_COST,
    BaseWatchStream,
    StreamResources,
    Watcher,
    measure_event,
)

FRAGMENT_BYTES: Final = 1536 * 1024
"""Size at which a revision is split, for a watcher that has asked for fragments."""

NO_WATCH_ID: Final = -1


def _add_events(response: pb.WatchResponse, events: Sequence[Event]) -> pb.WatchResponse:
    for kv, previous in events:
        event = response.events.add()
        fill_key_value(event.kv, kv)
        if not kv.version:
            event.type = pb.EventType.DELETE
        if previous is not None:
            fill_key_value(event.prev_kv, previous)
    return response


@dataclass(slots=True)
class _PacedEvents:
    """The response, or its fragments, with `events` followed by the watcher's events at the positions in `rest`."""

    history: HistoryReader
    watcher: Watcher
    head: pb.WatchResponse
    events: list[Event]
    rest: range
    next_fragment: range = range(0)

    def __iter__(self) -> Iterator[LazyMessage]:
        while self.events or self.rest:
            yield LazyMessage(pb.WatchResponse, self._generate_parts)
            self.events = []
            self.rest, self.next_fragment = self.next_fragment, range(0)

    def _generate_parts(self) -> Iterator[Part]:
        yield lambda: self.head
        yield from split_into_parts(self._read(), measure_event, lambda batch: _add_events(pb.WatchResponse(), batch))
        if self.next_fragment:
            yield partial(pb.WatchResponse, fragment=True)

    def _read(self) -> Iterator[list[Event]]:
        batch = self.events.copy()
        total = sum(map(measure_event, self.events))
        for position in self.rest:
            if (event := self.watcher.select(self.history, self.history.get_change(position))) is not None:
                size = measure_event(event)
                if self.watcher.wants_fragments and total and total + size > FRAGMENT_BYTES:
                    self.next_fragment = range(position, self.rest.stop)
                    break
                total += size
                batch.append(event)
            if not position % KEYS_PER_STEP:
                yield batch
                batch = []
        yield batch


class WatchStream(BaseWatchStream):
    """The watchers of one `Watch` call. Implements `StreamHandler`.

    Args:
        call: The call.
        user_id: The authenticated user.
        resources: The resources of the node's hub.
        responses: The builder of responses.
        check_state: Raises `TentativeError` if a call must not rely on this node's state.
    """

    call: Call

    def __init__(
        self,
        call: Call,
        user_id: int,
        resources: StreamResources,
        responses: ResponseFactory,
        check_state: Callable[[Call], None],
    ) -> None:
        super().__init__(call, user_id, resources)
        self._responses = responses
        self._check_state = check_state
        self._next_id = 0
        self._progress_revision = 0  # The minimum revision for the reply to a pending progress request, or 0.
        self._is_notification_due = False

    def on_request(self, request: pb.WatchRequest) -> None:
        """Create or cancel a watcher, or request a progress notification."""
        match request.WhichOneof("kind"):
            case "create_request":
                self._create(request.create_request)
            case "cancel_request" if watcher := self._watchers.get(request.cancel_request.watch_id):
                self._cancel(watcher, self._store.revision)
            case "progress_request":
                self._progress_revision = self._store.revision
                self._schedule(self)

    def on_half_close(self) -> None:
        """Keep the watchers, as etcd does."""

    def notify_progress(self) -> None:
        """End the current progress interval."""
        if any(watcher.wants_progress for watcher in self._watchers.values()):
            self._is_notification_due = True
            self._schedule(self)

    def _serve(self, queue: OrderedDict[Watcher, None], cost_max: int) -> Iterator[int]:
        yield from super()._serve(queue, cost_max)
        if self._is_notification_due:
            self._is_notification_due = False
            yield from self._send_notifications()
        if self.call.is_blocked:
            return
        revision = self._dispatcher.revision
        if self._woken or self._progress_revision > revision:
            self._schedule(self)
        elif self._progress_revision and not self._catching_up:
            self._progress_revision = 0
            # A client resumes after the reported revision, so a reply would move a watcher that is ahead backward.
            if self._watchers and all(watcher.start_revision <= revision + 1 for watcher in self._watchers.values()):
                self._send(revision, pb.WatchResponse(watch_id=NO_WATCH_ID))
            yield MESSAGE_COST + len(self._watchers) // 8

    def _create(self, request: pb.WatchCreateRequest) -> None:
        self._check_state(self.call)
        store = self._store
        key, range_end = request.key, request.range_end
        if problem := self._find_problem(request, key, range_end):
            response = pb.WatchResponse(watch_id=NO_WATCH_ID, created=True, canceled=True, cancel_reason=problem)
            self._send(store.revision, response)
            return
        watch_id = request.watch_id
        if not watch_id:
            while self._next_id in self._watchers:
                self._next_id += 1
            watch_id, self._next_id = self._next_id, self._next_id + 1
        watcher = self._add(watch_id, key, range_end, request.start_revision or store.revision + 1)
        filters = set(request.filters[:64])  # Only two filters exist.
        watcher.wants_puts = pb.FilterType.NOPUT not in filters
        watcher.wants_deletes = pb.FilterType.NODELETE not in filters
        watcher.previous_after = store.compact_revision if request.prev_kv else inf
        watcher.wants_fragments, watcher.wants_progress = request.fragment, request.progress_notify
        if self._progress_revision:
            self._progress_revision = store.revision
        self._send(store.revision, pb.WatchResponse(watch_id=watch_id, created=True))
        self._start(watcher)

    def _find_problem(self, request: pb.WatchCreateRequest, key: bytes, range_end: bytes) -> str:
        """Return the reason to reject a new watcher, or "" if there is none."""
        if request.start_revision < 0:
            return COMPACTED.message
        failure = self._check_range(key, range_end)
        if failure is PERMISSION_DENIED:
            if not self.call.is_synchronized:
                raise failures.make_tentative(PERMISSION_DENIED)
            return f"rpc error: code = PermissionDenied desc = {PERMISSION_DENIED.message}"
        if failure is not None:
            return failure.message
        if request.watch_id and request.watch_id in self._watchers:
            return "mvcc: duplicate watch ID provided on the WatchStream"
        return ""

    def _respond(self, watcher: Watcher, events: list[Event], size: int, revision: int, position: int) -> None:
        watcher.has_sent_events = True
        # Some clients resume after the header's revision, so it must not be ahead of unsent events.
        head = self._responses.add_header(pb.WatchResponse(watch_id=watcher.watch_id), revision)
        rest = range(position, watcher.position)
        if rest or not self.call.has_room(size):
            self._history.hold(self.call, position)
            self.call.send_paced(_PacedEvents(self._history, watcher, head, events, rest))
        else:
            self.call.send(_add_events(head, events))

    def _send_notifications(self) -> Iterator[int]:
        revision = self._dispatcher.revision
        for watcher in [watcher for watcher in self._watchers.values() if watcher.wants_progress]:
            is_current = watcher in watcher.range.idle and watcher.start_revision <= revision + 1
            if is_current and not watcher.has_sent_events and not self.call.is_blocked:
                self._send(revision, pb.WatchResponse(watch_id=watcher.watch_id))
            watcher.has_sent_events = False
            yield MESSAGE_COST

    def _cancel_compacted(self, watcher: Watcher) -> None:
        self._cancel(watcher, 0, compact_revision=self._store.compact_revision)  # etcd reports no revision either.

    def _cancel(self, watcher: Watcher, revision: int, compact_revision: int = 0) -> None:
        if not watcher.is_canceled:  # Any earlier send may have closed the stream.
            self._remove(watcher)
            response = pb.WatchResponse(watch_id=watcher.watch_id, canceled=True, compact_revision=compact_revision)
            self._send(revision, response)

    def _send(self, revision: int, response: pb.WatchResponse) -> None:
        self.call.send(self._responses.add_header(response, revision))
