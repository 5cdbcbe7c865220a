"""Requests that wait because the driver has enough to do: whoever has asked for least is next.

A client that asks for much stands behind those that ask for little, whoever came first, and over however many
connections it comes. [Demers, Keshav, Shenker, "Analysis and simulation of a fair queueing algorithm", 1989]

    frames of each connection          when its next one is due
    A: 64 lists, 64 lists, 64 lists     now + 6400
    B: one deposit                      now + 1        <- taken next

The time is that of a machine that serves all who wait at once, each at its share of the speed. So it goes on by a tenth
of a frame's price while that machine serves ten, and whoever comes with little need not wait until each of them was
served once. Here a frame is served at once and as a whole: that machine would often still be busy with it.

All connections of a user share one share: with ten of them, the next frame of each is due ten times as late. The
operator's count one by one, as where connections are in clear text everybody is taken for him.
"""

from collections import deque
from heapq import heapify, heappop, heappush
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from paxos_twisted.server.clients.client_stream import ClientStream


class Frame(NamedTuple):
    """A frame that nobody has acted on."""

    payload: bytes
    time: float
    """When it was read."""
    price: int
    """What it costs, or is guessed to cost."""


class Line:
    """Frames by connection. A connection is read once more at most while it has some here."""

    def __init__(self) -> None:
        self.frames: dict[ClientStream, deque[Frame]] = {}
        """Of each that waits, in the order in which they came."""
        self._due: list[
            tuple[float, int, ClientStream]
        ] = []  # a heap: (when its next frame is due, number, connection)
        self._now = 0.0  # grows with what is taken
        self._users: dict[object, int] = {}  # who waits, with how many connections
        self._busy: list[float] = []  # a heap: until when that machine serves those who do not wait any more
        self._number = 0
        self._served: ClientStream | None = None  # its next frame is not in the heap yet
        self._served_due = 0.0

    def add(self, stream: "ClientStream", frame: Frame) -> None:
        """A frame has come."""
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
        """The frame that was taken last costs more than was guessed, or too much for one turn: these are its parts."""
        if self._served is stream and stream in self.frames:
            self.frames[stream].extendleft(reversed(frames))
        else:
            for frame in frames:
                self.add(stream, frame)

    @property
    def next_price(self) -> int:
        """What the next frame costs; 0 when nobody waits any more."""
        self.settle()
        while self._due and self._due[0][2] not in self.frames:
            heappop(self._due)
        return self.frames[self._due[0][2]][0].price if self._due else 0

    def let_pass(self, price_max: int) -> None:
        """If the next frame costs more than this, those that do not go before it."""
        if self.next_price > price_max:
            first, frames = self._due[0][0] - 1, self.frames
            self._due = [
                (first if frames[stream][0].price <= price_max else due, number, stream)
                for due, number, stream in self._due
                if stream in frames
            ]
            heapify(self._due)

    def take(self) -> "tuple[ClientStream, Frame] | None":
        """The next frame; None when nobody waits any more."""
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
        """Nothing of what was taken is put back any more."""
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
                self._busy.clear()  # no machine has anything to do

    def forget(self, stream: "ClientStream") -> None:
        """A connection has ended."""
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
        """A connection does not wait any more. Whether it was the last one of its user."""
        user = stream.user or stream
        self._users[user] -= 1
        if self._users[user]:
            return False
        del self._users[user]
        return True
