"""Admission control: validate client requests, estimate their cost and submit them within the driver's budget.

read ready sockets  →  admit_pending()  →  one batch to the driver
                           └─ requests over the budget wait in a per-user `FairQueue`
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final

from paxos_twisted.common.limits import (
    BYTES_PER_PRICE,
    COMMAND_BYTES_MAX,
    PRICE_FOR_LITTLE,
    PRICE_OF_LITTLE,
    SERIES_PER_PRICE,
    Limits,
)
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import (
    AT_LEADER,
    Bundle,
    NoLeader,
    Read,
    Reads,
    Refused,
    Reply,
    body_of,
    bundle_of,
    reads_of,
)
from paxos_twisted.protocol.command import Command, Series, split_run
from paxos_twisted.server.clients.client_stream import RETRY_AFTER_MS, Arrival, ClientStream
from paxos_twisted.server.clients.fair_queue import Frame, Line
from paxos_twisted.server.framing import FrameConnection
from paxos_twisted.statemachine.application import pricing
from paxos_twisted.statemachine.users import user_of

if TYPE_CHECKING:
    from paxos_twisted.server.clients.port import ClientPort

SERIES: Final = "series"
"""The operation label under which metrics report an `OpBatch` request."""

TAKEN_AT_ONCE: Final = 1024
"""Approximate maximum cost to submit before checking the driver's budget again."""

CUT_AT_ONCE: Final = 32
"""Maximum number of frames to parse from a connection before it has to wait in the fair queue.

One read can contain 6000 frames and one turn can read thousands of connections, so parsing them all could take seconds.
The bundled clients batch their requests into a single frame.
"""

BYTES_PER_LOOK: Final = 64
"""Number of request bytes that take as long to decode and split as one typical command takes to process."""

PIECE: Final = 64
"""Target cost of the frames into which an expensive frame is split. Each has at least one request."""

HOLD_S: Final = 0.25
"""Maximum time to pause requests for a membership change. It is below a client failover timeout of 0.5 s."""


class AskedReads:
    """Reads from any number of clients that arrived in one turn. Implements `ReadBatch`."""

    __slots__ = ("age_ms", "port", "price", "reads", "streams", "times")

    def __init__(self, port: "ClientPort", age_ms: int) -> None:
        self.port = port
        self.age_ms = age_ms
        self.price = 0
        self.reads: list[Read[Any]] = []
        self.streams: list[ClientStream] = []
        """The connection on which each read arrived."""
        self.times: list[float] = []
        """The arrival time of each read."""

    def answer(self, results: Sequence[Any]) -> None:
        """Send each result to the client that requested it."""
        self.port.answer_reads(self, results)

    def turn_away(self, direction: Callable[[int, int], Reply]) -> None:
        """Reject every read with a reply built from its client ID and sequence number."""
        for read, stream in zip(self.reads, self.streams, strict=True):
            self.port.turn_away(stream, self.port.application.op_name(read.op), direction(read.client, read.seq))


class Arrivals:
    """The stage of a client port that validates, queues and submits requests."""

    def __init__(self, port: "ClientPort", limits: Limits) -> None:
        self._port = port
        self._limits = limits
        self._price = pricing(port.application)
        self._turn = port.connections.turn
        self._arrived: deque[tuple[ClientStream, bytes, float]] = deque()  # (stream, payload, arrival time)
        self._asked: dict[int, AskedReads] = {}  # This turn's reads, by maximum staleness.
        self._line = Line()
        self._read_in = -1  # The clock is read once per turn, for the first frame.
        self._read_at = 0.0
        self._taking_in = -1  # The turn to which `_turn_budget` applies.
        self._left = 0
        self._hold: tuple[Callable[[], bool], float] | None = None  # (resume condition, deadline)

    def hold(self, is_over: Callable[[], bool], longest_s: float = HOLD_S) -> None:
        """Queue all requests until `can_resume` returns true or the timeout expires.

        A short pause is cheaper than rejection, which makes clients cycle through the nodes and then back off.
        Admission resumes in the first turn after the pause.
        """
        if not self.is_held:
            self._hold = is_over, self._port.connections.clock.seconds() + longest_s

    @property
    def is_held(self) -> bool:
        """Whether a pause is in effect."""
        hold = self._hold
        if hold is not None and (hold[0]() or self._port.connections.clock.seconds() >= hold[1]):
            self._hold = None
        return self._hold is not None

    @property
    def waiting(self) -> Mapping[ClientStream, Sequence[Frame]]:
        """The frames in the fair queue, by connection."""
        return self._line.frames

    def holds(self) -> Iterator[tuple[FrameConnection, int]]:
        """Yield (connection, bytes) for the frames that have not been admitted yet."""
        for stream, payload, _ in self._arrived:
            yield stream.connection, len(payload)
        for stream, frames in self.waiting.items():
            yield stream.connection, sum(len(frame.payload) for frame in frames)

    def forget(self, stream: ClientStream) -> None:
        """Drop the queued frames of a closed connection."""
        self._line.forget(stream)

    def on_frames(self, stream: ClientStream, frames: Iterator[bytes], time: float | None = None) -> None:
        """Buffer a client's frames until the end of the turn.

        Args:
            stream: The client's connection.
            frames: The frame payloads.
            received_at: The arrival time, if the frames were read in an earlier turn.
        """
        if time is None:
            if self._read_in != self._turn.turns:
                self._read_in = self._turn.turns
                self._read_at = self._port.connections.clock.seconds()
                self._turn.soon()
            time = self._read_at
        count = 0
        for payload in frames:
            self._arrived.append((stream, payload, time))
            count += 1
            if count == CUT_AT_ONCE:
                stream.unread = frames, time
                self._stand_in_line()  # The stream stops reading, and resumes parsing when its queue drains.
                break
        if count:
            stream.is_used()

    def take_in(self) -> None:
        """Submit pending requests as far as the driver's budget allows.

        This runs before and after each flush. A separate per-turn budget bounds the total work, because splitting
        frames and rejecting requests use CPU without consuming the driver's budget.
        """
        line, requests = self._line, self._port.requests
        if self._taking_in != self._turn.turns:
            self._taking_in, self._left = self._turn.turns, self._limits.price_open
        while self._arrived or line.frames:
            room = -PRICE_FOR_LITTLE if self._hold is not None and self.is_held else requests.room
            if line.frames or room <= 0 or self._left <= 0:
                self._stand_in_line()
            if self._left <= 0:
                self._turn.soon()
                return
            if room <= -PRICE_FOR_LITTLE:
                return
            are_little = room <= 0
            if are_little and requests.is_outrun:
                line.let_pass(PRICE_OF_LITTLE)
            if are_little and line.next_price > PRICE_OF_LITTLE:
                return
            self._take_some(min(room + PRICE_FOR_LITTLE * are_little, TAKEN_AT_ONCE), are_little=are_little)

    def _stand_in_line(self) -> None:
        """Move new frames to the fair queue, with an estimated cost."""
        while self._arrived:
            stream, payload, time = self._arrived.popleft()
            guess = min(PIECE // 4 + len(payload) // 32, self._limits.price_at_once)
            self._line.add(stream, Frame(payload, time, guess))

    def _take_some(self, room: int, *, are_little: bool) -> None:
        """Validate requests up to a total cost of about `budget`, and pass them to the driver as one batch."""
        arrived, callers, decode = self._arrived, self._port.callers, self._port.decode
        operation_name, read_types = self._port.application.op_name, self._port.application.read_types
        line, waiting, price_of, mask = self._line, self._line.frames, self._price, self._port.mask
        arrivals: dict[str, Arrival] = {}
        bodies: list[bytes] = []
        commands: list[Command[Any]] = []
        total = looked = 0
        series: Series[Any] | None = None
        while total < room and looked < self._left:
            if waiting:
                if are_little and line.next_price > PRICE_OF_LITTLE:
                    break
                taken = line.take()
                if taken is None:
                    continue
                stream, (body, time, expected) = taken
            elif arrived:
                stream, body, time = arrived.popleft()
                expected = self._limits.price_at_once
            else:
                break
            if stream.is_over:
                line.forget(stream)
                continue
            looked += len(body) // BYTES_PER_LOOK
            try:
                message = decode(body)
                if type(message) is Bundle:
                    body = body_of(body)
            except Exception as error:  # Any decoding error on untrusted input is a protocol error.
                stream.fail(f"this is no request of the application {self._port.application.name!r}: {error}")
                continue
            several: Sequence[Command[Any]]
            if type(message) is Command:
                several = (message,)
            elif type(message) is Bundle:
                stream.bundles = True
                several = message.commands
            elif type(message) is Reads:
                total += self._take_reads(stream, body, message, time, expected)
                continue
            elif type(message) is Series:
                series = message
                break
            else:
                looked += 1
                stream.follow(message)
                continue
            try:
                size = len(body)
                price = size // BYTES_PER_PRICE
                if price_of is None:
                    price += len(several)
                else:
                    for command in several:
                        price += price_of(command.op)
                if price > expected:
                    if all(stream.speak_for(client) for client in {command.client for command in several}):
                        is_one = type(message) is Command
                        raws = split_run(body, len(several))
                        line.put_back(
                            stream,
                            [Frame(body, time, price)] if is_one else self._cut(raws, several, time, bundle_of),
                        )
                        self._stand_in_line()
                    continue
                total += price
                if self._port.is_draining or size > COMMAND_BYTES_MAX:
                    body, several = self._select(stream, body, several)
                last = -1
                for command in several:
                    client = command.client
                    if client != last:
                        caller = callers.get(client ^ mask)
                        if caller is None or caller.stream is not stream:
                            caller = stream.speak_for(client)
                            if caller is None:
                                break
                        last, open_requests = client, caller.open
                    operation = operation_name(command.op)
                    may_repeat = type(command.op) in read_types
                    arrival = arrivals.get(operation)
                    if arrival is None or arrival.time != time or arrival.is_reread != may_repeat:
                        assert operation in self._port.metrics.client_request_duration
                        arrival = arrivals[operation] = Arrival(operation, time, is_reread=may_repeat)
                    open_requests[command.seq] = arrival
                else:
                    bodies.append(body)
                    commands += several
            except Exception as error:
                self._port.on_failure(error, several)
                stream.fail(f"the application {self._port.application.name!r} has failed at this request")
        line.settle()
        self._left -= looked + total
        if self._asked:
            self._hand_over_reads()
        if commands:
            if self._port.listener is not None:
                self._port.listener.on_asked(commands)
            self._port.requests.on_requests(b"".join(bodies), commands, total)
        if series is not None:  # An OpBatch can be very slow, so earlier commands are submitted first.
            self._take_series(stream, body, series, time)

    def _take_reads(self, stream: ClientStream, body: bytes, message: Reads[Any], time: float, expected: int) -> int:
        """Add reads to this turn's batch, and return their cost, or 0 if they were invalid or requeued."""
        reads, price = message.reads, len(body) // BYTES_PER_PRICE
        try:
            for read in reads:
                price += 1 if self._price is None else self._price(read.op)
                if stream.user and user_of(read.client) != stream.user:
                    stream.fail(f"session {read.client} belongs to another user")
                    return 0
                if not self._port.application.is_read(read.op):
                    stream.fail("among these reads is an operation that may write")
                    return 0
            if price > expected:
                frames = [Frame(body, time, price)]
                if len(reads) > 1:
                    raws = [self._port.encode(read) for read in reads]
                    frames = self._cut(raws, reads, time, partial(reads_of, message.age_ms))
                self._line.put_back(stream, frames)
                self._stand_in_line()
                return 0
        except Exception as error:
            self._port.on_failure(error, reads)
            stream.fail(f"the application {self._port.application.name!r} has failed at this request")
            return 0
        port = self._port
        if message.age_ms == AT_LEADER and port.requests.leader != port.local.node:
            for read in reads:
                port.turn_away(stream, port.application.op_name(read.op), port.direction(read.client, read.seq))
            return price
        age_ms = 0 if message.age_ms == AT_LEADER else message.age_ms
        asked = self._asked.get(age_ms)
        if asked is None:
            asked = self._asked[age_ms] = AskedReads(port, age_ms)
        asked.reads += reads
        if len(reads) == 1:
            asked.streams.append(stream)
            asked.times.append(time)
        else:
            stream.bundles = True
            asked.streams += (stream,) * len(reads)
            asked.times += (time,) * len(reads)
        asked.price += price
        if asked.price >= PIECE:
            self._hand_over_reads()
        return price

    def _hand_over_reads(self) -> None:
        asked, self._asked = self._asked, {}
        for one in asked.values():
            if self._port.is_draining:
                one.turn_away(self._stopping)
            else:
                if self._port.listener is not None:
                    self._port.listener.on_asked(one.reads)
                self._port.requests.on_reads(one)

    def _cut(
        self,
        raws: Sequence[bytes],
        commands: Sequence[Command[Any] | Read[Any]],
        time: float,
        frame_of: Callable[[Sequence[bytes]], bytes],
    ) -> list[Frame]:
        """Split a batch of requests into frames that each cost about `SPLIT_COST`."""
        price_of = self._price
        prices = [1] * len(raws) if price_of is None else [price_of(command.op) for command in commands]
        ends: list[int] = []
        price = 0
        for index, (raw, one) in enumerate(zip(raws, prices, strict=True)):
            price += one + len(raw) // BYTES_PER_PRICE
            if price > PIECE and index:
                ends.append(index)
                price = one
        frames: list[Frame] = []
        for start, stop in pairwise((0, *ends, len(raws))):
            body = frame_of(raws[start:stop])  # Charge for the whole frame, so that it is not split again.
            frames.append(Frame(body, time, sum(prices[start:stop]) + len(body) // BYTES_PER_PRICE))
        return frames

    def _take_series(self, stream: ClientStream, body: bytes, series: Series[Any], time: float) -> None:
        caller = self._port.callers.get(series.client ^ self._port.mask)
        if caller is None or caller.stream is not stream:
            caller = stream.speak_for(series.client)
        if caller is None:
            return
        if self._port.is_draining or len(body) > COMMAND_BYTES_MAX:
            self._turn_down(series.client, series.seq, len(body))
            return
        caller.open[series.seq] = Arrival(SERIES, time)
        self._left -= len(series.ops) // SERIES_PER_PRICE
        if self._port.listener is not None:
            self._port.listener.on_asked((series,))
        self._port.requests.on_series(body, series)

    def _select(
        self, stream: ClientStream, body: bytes, commands: Sequence[Command[Any]]
    ) -> tuple[bytes, Sequence[Command[Any]]]:
        """Reject oversized commands, or all commands while draining.

        Returns:
            The encoded and decoded remaining commands. Both are empty if the stream was closed.
        """
        raws: list[bytes] = []
        taken: list[Command[Any]] = []
        for raw, command in zip(split_run(body, len(commands)), commands, strict=True):
            if len(raw) <= COMMAND_BYTES_MAX and not self._port.is_draining:
                raws.append(raw)
                taken.append(command)
                continue
            if stream.speak_for(command.client) is None:
                return b"", ()
            self._turn_down(command.client, command.seq, len(raw))
        return b"".join(raws), taken

    def _turn_down(self, client: ClientId, seq: int, size: int) -> None:
        reply: Reply
        if size > COMMAND_BYTES_MAX:
            reply = Refused(client, seq, "invalid", f"a request of {size} bytes; {COMMAND_BYTES_MAX} are allowed")
        else:
            reply = self._stopping(client, seq)
        self._port.reply(client, reply)

    def _stopping(self, client: int, seq: int) -> Reply:
        return NoLeader(ClientId(client), seq, RETRY_AFTER_MS, self._port.why_draining)
