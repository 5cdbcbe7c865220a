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
"""

from collections import deque
from heapq import heapify, heappop, heappush
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from paxos_twisted.server.clients.client_stream import ClientStream


class Frame(NamedTuple):
    """A request frame that awaits admission."""

    payload: bytes
    time: float
    """The time at which the frame was read."""
    price: int
    """The estimated or exact cost of the frame's requests."""


class Line:
    """Per-connection FIFO queues, scheduled fairly across users.

    A connection with queued frames is read at most once more, which bounds its queue.
    """

    def __init__(self) -> None:
        self.frames: dict[ClientStream, deque[Frame]] = {}
        """The queued frames of each connection, in arrival order."""
        self._due: list[
            tuple[float, int, ClientStream]
        ] = []  # a heap: (when its next frame is due, number, connection)
        self._now = 0.0
        self._users: dict[object, int] = {}  # Number of queued connections per flow.
        self._busy: list[float] = []  # Heap of finish times of flows that are active only in the model.
        self._number = 0
        self._served: ClientStream | None = None  # Last popped; not in the heap until `commit_pop`.
        self._served_due = 0.0

    def add(self, stream: "ClientStream", frame: Frame) -> None:
        """Append a frame to a connection's queue."""
        frames = self.frames.get(stream)
        if frames is None:
            self.frames[stream] = deque((frame,))
            stream.wait(True)
            user = stream.user or stream
            self._users[user] = self._users.get(user, 0) + 1
            self._enter(stream, self._now, frame.price)
        else:
            frames.append(frame)

    def put_back(self, stream: "ClientStream", frames: list[Frame]) -> None:
        """Replace a frame whose cost was underestimated with `frames`, at the front of its connection's queue."""
        if self._served is stream and stream in self.frames:
            self.frames[stream].extendleft(reversed(frames))
        else:
            for frame in frames:
                self.add(stream, frame)

    @property
    def next_price(self) -> int:
        """The cost of the next frame, or 0 if the queue is empty."""
        self.settle()
        while self._due and self._due[0][2] not in self.frames:
            heappop(self._due)
        return self.frames[self._due[0][2]][0].price if self._due else 0

    def let_pass(self, price_max: int) -> None:
        """Move connections whose next frame costs at most `cost_max` ahead of an expensive frame at the front."""
        if self.next_price > price_max:
            first, frames = self._due[0][0] - 1, self.frames
            self._due = [
                (first if frames[stream][0].price <= price_max else due, number, stream)
                for due, number, stream in self._due
                if stream in frames
            ]
            heapify(self._due)

    def take(self) -> "tuple[ClientStream, Frame] | None":
        """Remove and return the next frame with its connection, or None if the queue is empty."""
        if not self.next_price:
            return None
        self._served_due, _, stream = heappop(self._due)
        self._served = stream
        frame = self.frames[stream].popleft()
        self._now += frame.price / (len(self._users) + len(self._busy))
        while self._busy and self._busy[0] <= self._now:
            heappop(self._busy)
        return stream, frame

    def settle(self) -> None:
        """Reschedule the connection of the last popped frame, which can then no longer be requeued."""
        served, self._served = self._served, None
        if served is None or served not in self.frames:
            return
        if self.frames[served]:
            self._enter(served, max(self._served_due, self._now), self.frames[served][0].price)
        else:
            del self.frames[served]
            served.wait(False)
            is_last = self._leave(served)
            if self.frames:
                if is_last:
                    heappush(self._busy, self._served_due)
            else:
                self._busy.clear()  # The queue is idle, so reset the model.

    def forget(self, stream: "ClientStream") -> None:
        """Drop all frames of a closed connection."""
        if self.frames.pop(stream, None) is None:
            return
        self._leave(stream)
        if len(self._due) > 2 * len(self.frames) + 16:
            self._due = [entry for entry in self._due if entry[2] in self.frames]
            heapify(self._due)

    def _enter(self, stream: "ClientStream", since: float, price: int) -> None:
        self._number += 1
        heappush(self._due, (since + price * self._users[stream.user or stream], self._number, stream))

    def _leave(self, stream: "ClientStream") -> bool:
        """Remove a connection from its flow, and return whether the flow is now empty."""
        user = stream.user or stream
        self._users[user] -= 1
        if self._users[user]:
            return False
        del self._users[user]
        return True
