"""Watches on the native client port.

A watch stays open only while each frame brings it up to date. Otherwise it ends, and the client asks for more once it
has consumed the frame. A backlog therefore needs no buffer on either side, and does not delay the lease renewals on
its connection.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from paxos_twisted.apps.etcd.errors import PERMISSION_DENIED, Code
from paxos_twisted.apps.etcd.state_machine import Etcd
from paxos_twisted.common.limits import SUBSCRIPTION_BUFFER_BYTES
from paxos_twisted.common.types import NO_NODE
from paxos_twisted.protocol.client import Changes, OpenWatch, Unsubscribe, Watch, WatchCursor
from paxos_twisted.server.clients.events import EventContext, Subscriber
from paxos_twisted.server.etcd.lock_reports import report_expiries
from paxos_twisted.server.etcd.watches.history import Event, HistoryReader
from paxos_twisted.server.etcd.watches.hub import (
    EMPTY_RANGE,
    SHARE_COST,
    TOO_MANY_WATCHERS,
    BaseWatchStream,
    StreamResources,
    Watcher,
    WatchHub,
)

_REASONS: Final = {PERMISSION_DENIED: "forbidden", EMPTY_RANGE: "invalid", TOO_MANY_WATCHERS: "limit"}


class _NativeCall:
    """A native connection as a `WatchCall`."""

    is_stalled = True  # Retaining history would not help, because the client's next watch could not start there.

    def __init__(self, subscriber: Subscriber, remove: Callable[[Subscriber], None]) -> None:
        self.handler_bytes = 0
        self._subscriber = subscriber
        self._remove = remove

    @property
    def caller(self) -> _NativeCall:
        return self

    @property
    def is_blocked(self) -> bool:
        return self._subscriber.is_blocked

    def send(self, changes: Changes) -> None:
        self._subscriber.send_events(msgspec.msgpack.encode(changes))
        if self._subscriber.buffer_space_bytes <= 0:
            self._subscriber.write_pending()

    def finish(self, code: Code = Code.UNAVAILABLE, message: str = "") -> None:
        self._remove(self._subscriber)
        self._subscriber.on_no_leader()


class _NativeStream(BaseWatchStream):
    """The watchers of one native connection."""

    call: _NativeCall

    def __init__(self, call: _NativeCall, user_id: int, resources: StreamResources) -> None:
        super().__init__(call, user_id, resources)
        self._cursors: dict[int, WatchCursor] = {}  # The cursor of each watch's latest reply.
        self._staying_open: set[int] = set()

    def on_watch(self, request: Watch) -> None:
        if (watcher := self._watchers.get(request.id)) is not None:
            # Without this progress, the cursor of a quiet range would be compacted before the next failover.
            is_current = watcher in watcher.range.idle
            self._send_progress(request.id, (self._dispatcher.revision + 1, 0) if is_current else (0, 0))
        elif (failure := self._check_range(request.key, request.range_end)) is not None:
            self.call.send(Changes(request.id, request.cursor, (), _REASONS[failure], failure.message))
        else:
            revision, position = request.cursor
            watcher = self._add(request.id, request.key, request.range_end, revision)
            watcher.position = max(watcher.position, position)
            self._cursors[request.id] = request.cursor
            if isinstance(request, OpenWatch):
                self._staying_open.add(request.id)
            self._start(watcher)
            if not watcher.is_canceled:
                self._send_progress(request.id, (0, 0))

    def _send_progress(self, watch_id: int, cursor: WatchCursor) -> None:
        """Send a reply without events. It repeats the previous cursor unless `cursor` is later."""
        start = self._cursors[watch_id]
        self._cursors[watch_id] = max(start, cursor)
        self.call.send(Changes(watch_id, self._cursors[watch_id], start=start))

    def cancel(self, watch_id: int) -> None:
        if (watcher := self._watchers.get(watch_id)) is not None:
            self._remove(watcher)

    def _is_response_full(self, size: int, cost: int, cost_max: int) -> bool:
        # Each frame costs the client a round trip, so one that has events gets a whole share of work.
        return size >= SUBSCRIPTION_BUFFER_BYTES or cost >= (SHARE_COST if size else cost_max)

    def _respond(self, watcher: Watcher, events: list[Event], size: int, revision: int, position: int) -> None:
        is_behind = position < self._dispatcher.position
        cursor = (self._history.get_change(position).revision, position) if is_behind else (revision + 1, 0)
        changes = tuple((kv.key, kv.value if kv.version else None, kv.mod_revision) for kv, _ in events)
        start = self._cursors[watcher.watch_id]
        self._cursors[watcher.watch_id] = cursor
        is_last = is_behind or watcher.watch_id not in self._staying_open
        if is_last:
            self._remove(watcher)
        self.call.send(Changes(watcher.watch_id, cursor, changes, start=start, is_last=is_last))

    def _remove(self, watcher: Watcher) -> None:
        super()._remove(watcher)
        del self._cursors[watcher.watch_id]
        self._staying_open.discard(watcher.watch_id)

    def _cancel_compacted(self, watcher: Watcher) -> None:
        self._remove(watcher)
        text = f"the changes before revision {self._store.compact_revision} have been compacted"
        self.call.send(Changes(watcher.watch_id, (0, 0), (), "compacted", text))


class NativeWatches:
    """The node's watch hub and its native clients. Implements `EventSource`."""

    def __init__(self, context: EventContext) -> None:
        state = context.state
        assert isinstance(state.application, Etcd)
        self.store = state.application.store
        self.hub = WatchHub(HistoryReader(self.store, lambda: 0), state.users, context.clock)
        self._context = context
        self._users = state.users
        self._leader = context.get_leader
        self._streams: dict[Subscriber, _NativeStream] = {}

    def attach(self, may_deliver: Callable[[], bool]) -> None:
        """Start to serve an epoch."""
        self.hub.may_deliver = may_deliver
        report_expiries(self._context.state, lambda: self._leader() == self._context.node)

    # Called by connections

    def is_permitted(self, user_id: int, message: Watch | Unsubscribe) -> bool:
        """Return True. A watch that is denied gets its own reply, and the connection stays open."""
        return True

    def handle_request(self, subscriber: Subscriber, message: Watch | Unsubscribe) -> None:
        """Start, probe or cancel a watch."""
        if (stream := self._streams.get(subscriber)) is None:
            call = _NativeCall(subscriber, self.remove_subscriber)
            stream = self._streams[subscriber] = _NativeStream(call, subscriber.user_id, self.hub.resources)
            self.hub.add_stream(stream)
        if isinstance(message, Unsubscribe):
            stream.cancel(message.id)
        elif not self.hub.may_deliver():
            stream.call.finish()
        else:
            stream.on_watch(message)
            if self._leader() == NO_NODE:  # This node may be partitioned from the others.
                subscriber.on_no_leader()

    def is_authorized(self, subscriber: Subscriber) -> bool:
        """Return whether a connection's user still has permission for all of its watches."""
        stream = self._streams.get(subscriber)
        return stream is None or self._users.has_permission(subscriber.user_id, stream.list_permissions())

    def measure(self, subscriber: Subscriber) -> int:
        """Return the memory that a connection's watches use, in bytes."""
        return self._streams[subscriber].call.handler_bytes if subscriber in self._streams else 0

    def on_writable(self, subscriber: Subscriber) -> None:
        """Resume delivery to a connection that has drained."""
        if subscriber in self._streams:
            self._streams[subscriber].on_writable()

    def remove_subscriber(self, subscriber: Subscriber) -> None:
        """Remove all watches of a connection."""
        if subscriber in self._streams:
            self.hub.close_stream(self._streams.pop(subscriber))

    # Called by the driver

    @property
    def has_subscribers(self) -> bool:
        """Whether a native client may be waiting for events."""
        return bool(self._streams) and self.hub.dispatcher.is_needed

    def on_installed(self) -> None:
        """Do nothing, because dispatch detects the changes that a snapshot has skipped."""

    def redirect_all(self) -> None:
        """End all watches, and tell the clients to try another node."""
        for stream in list(self._streams.values()):
            stream.call.finish()

    def push(self) -> None:
        """Deliver new events."""
        if self.hub.dispatcher.revision != self.hub.dispatcher.store.revision:
            self.hub.push()
