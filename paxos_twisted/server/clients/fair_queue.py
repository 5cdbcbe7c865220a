"""Fair queuing of requests that exceed the admission budget.

Frames are served in order of virtual finish time, so light clients overtake heavy ones regardless of arrival order.
[Demers, Keshav, Shenker, "Analysis and simulation of a fair queueing algorithm", 1989]

    queued frames                       finish time of the first frame
    A: 64 lists, 64 lists, 64 lists     now + 6400
    B: one deposit                      now + 1        <- served next

Virtual time models an ideal server that shares its capacity equally among all active flows. With ten flows, it advances
by a tenth of each frame's cost, so a new light client need not wait for a full round. The real queue serves whole
frames at once, so a flow can remain active in the model after its last frame has been dequeued.

All connections of a user form one flow: with ten queued connections, each frame counts ten times its cost. Each
operator connection is a separate flow, because without TLS every client is the operator.

The queue orders only the requests that wait. `UsageTracker` bounds the work that is already in flight when a light
user's request arrives.
"""

from collections import defaultdict, deque
from heapq import heapify, heappop, heappush
from math import inf
from typing import Final, NamedTuple

from paxos_twisted.server.clients.interfaces import Payload, QueueSource

USAGE_WINDOW_S: Final = 0.1
"""The period over which users' costs are compared. Its result applies to the next period."""

HEAVY_RATIO: Final = 4
"""A user is light if another one has been admitted more than this many times as much."""

SHARE_COST_MIN: Final = 8
"""The cost in flight per active user, while there are light users."""

SHARE_COST_PER_S: Final = 2000
"""The share per second of quorum latency, if that is more. Small runs do not speed up a slow disk or network."""


class UsageTracker:
    """Comparison of the users' recent costs, which limits heavy users for as long as light ones are active.

    Smaller runs cost throughput, so the limit does not apply to a single user, or to users of similar weight.
    """

    def __init__(self) -> None:
        self.costs: defaultdict[int, int] = defaultdict(int)
        """The cost admitted in the current period, by user ID."""
        self.heavy_users: frozenset[int] = frozenset()
        self.inflight_cost_max = inf
        """The total cost in flight at which `heavy_users` must wait."""
        self._period_end_s = -inf
        self._min_latency_s = inf

    def update(self, now_s: float, quorum_latency_s: float) -> None:
        """Record the latest quorum latency, and start a new period if it is due."""
        self._min_latency_s = min(self._min_latency_s, quorum_latency_s)
        if now_s < self._period_end_s:
            return
        highest = max(self.costs.values(), default=0)
        heavy_users = frozenset(user for user, cost in self.costs.items() if cost * HEAVY_RATIO >= highest)
        self.heavy_users = heavy_users if len(heavy_users) < len(self.costs) else frozenset()
        self.inflight_cost_max = len(self.costs) * max(SHARE_COST_MIN, SHARE_COST_PER_S * self._min_latency_s)
        self.costs.clear()
        self._period_end_s = now_s + USAGE_WINDOW_S
        self._min_latency_s = inf


class QueuedFrame(NamedTuple):
    """A request frame that awaits admission."""

    payload: Payload
    received_at: float
    """The time at which the frame was read."""
    cost: int
    """The estimated or exact cost of the frame's requests."""


class FairQueue:
    """Per-connection FIFO queues, scheduled fairly across users.

    Each queue is bounded, because a connection that has queued frames is paused after at most one more socket read.
    """

    def __init__(self) -> None:
        self.frames: dict[QueueSource, deque[QueuedFrame]] = {}
        """The queued frames of each connection, in arrival order."""
        self._heap: list[tuple[float, int, QueueSource]] = []  # (finish time, tiebreaker, connection)
        self._virtual_time = 0.0
        self._flow_sizes: dict[object, int] = {}  # Number of queued connections per flow.
        self._draining_flows: list[float] = []  # Heap of finish times of flows that are active only in the model.
        self._sequence = 0
        self._current_source: QueueSource | None = None  # Last popped; not in the heap until `commit_pop`.
        self._current_finish_time = 0.0

    def add(self, source: QueueSource, frame: QueuedFrame) -> None:
        """Append a frame to a connection's queue."""
        frames = self.frames.get(source)
        if frames is None:
            self.frames[source] = deque((frame,))
            source.set_queued(True)
            flow = source.user_id or source
            self._flow_sizes[flow] = self._flow_sizes.get(flow, 0) + 1
            self._schedule(source, self._virtual_time, frame.cost)
        else:
            frames.append(frame)

    def requeue(self, source: QueueSource, frames: list[QueuedFrame]) -> None:
        """Replace a frame whose cost was underestimated with `frames`, at the front of its connection's queue."""
        if self._current_source is source and source in self.frames:
            self.frames[source].extendleft(reversed(frames))
        else:
            for frame in frames:
                self.add(source, frame)

    @property
    def next_cost(self) -> int:
        """The cost of the next frame, or 0 if the queue is empty."""
        self.commit_pop()
        while self._heap and self._heap[0][2] not in self.frames:
            heappop(self._heap)
        return self.frames[self._heap[0][2]][0].cost if self._heap else 0

    @property
    def next_user_id(self) -> int | None:
        """The user of the next frame, or None if the queue is empty."""
        return self._heap[0][2].user_id if self.next_cost else None

    def prioritize_cheap(self, cost_max: int) -> None:
        """Move connections whose next frame costs at most `cost_max` ahead of an expensive frame at the front."""
        if self.next_cost > cost_max:
            front_time = self._heap[0][0] - 1
            frames = self.frames
            self._heap = [
                (front_time if frames[source][0].cost <= cost_max else finish_time, sequence, source)
                for finish_time, sequence, source in self._heap
                if source in frames
            ]
            heapify(self._heap)

    def pop(self) -> tuple[QueueSource, QueuedFrame] | None:
        """Remove and return the next frame with its connection, or None if the queue is empty."""
        if not self.next_cost:
            return None
        self._current_finish_time, _, source = heappop(self._heap)
        self._current_source = source
        frame = self.frames[source].popleft()
        self._virtual_time += frame.cost / (len(self._flow_sizes) + len(self._draining_flows))
        while self._draining_flows and self._draining_flows[0] <= self._virtual_time:
            heappop(self._draining_flows)
        return source, frame

    def commit_pop(self) -> None:
        """Reschedule the connection of the last popped frame, which can then no longer be requeued."""
        source, self._current_source = self._current_source, None
        if source is None or source not in self.frames:
            return
        if self.frames[source]:
            self._schedule(source, max(self._current_finish_time, self._virtual_time), self.frames[source][0].cost)
        else:
            del self.frames[source]
            source.set_queued(False)
            is_last = self._leave_flow(source)
            if self.frames:
                if is_last:
                    heappush(self._draining_flows, self._current_finish_time)
            else:
                self._draining_flows.clear()  # The queue is idle, so reset the model.

    def remove_source(self, source: QueueSource) -> None:
        """Drop all frames of a closed connection."""
        if self.frames.pop(source, None) is None:
            return
        self._leave_flow(source)
        if len(self._heap) > 2 * len(self.frames) + 16:
            self._heap = [entry for entry in self._heap if entry[2] in self.frames]
            heapify(self._heap)

    def _schedule(self, source: QueueSource, start_time: float, cost: int) -> None:
        self._sequence += 1
        heappush(self._heap, (start_time + cost * self._flow_sizes[source.user_id or source], self._sequence, source))

    def _leave_flow(self, source: QueueSource) -> bool:
        """Remove a connection from its flow, and return whether the flow is now empty."""
        flow = source.user_id or source
        self._flow_sizes[flow] -= 1
        if self._flow_sizes[flow]:
            return False
        del self._flow_sizes[flow]
        return True
