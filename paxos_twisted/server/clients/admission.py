"""Requests on their way from the clients' connections to the driver: checked, priced, and taken as there is room.

read, read, read …  →  take_in()  →  the driver: one run
                           └─ requests over the budget wait in a per-user fair queue (`Line`)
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
"""What metrics call the operation of a request that is a series."""

TAKEN_AT_ONCE: Final = 1024
"""Requests, roughly, after which the driver is asked again whether it takes more."""

CUT_AT_ONCE: Final = 32
"""Frames of a connection that are looked at in one turn. (Programs of ours put all that they ask for into one.) One
read may bring 6000, and thousands of connections may be read in a turn: to cut them all would take seconds."""

BYTES_PER_LOOK: Final = 64
"""So many bytes of requests cost as much to decode, and to cut if need be, as a command costs altogether."""

PIECE: Final = 64
"""A frame that costs too much is cut into smaller ones, which cost about as much or hold one request."""

HOLD_S: Final = 0.25
"""So long at most requests wait for the next members: before a client leaves that takes 0.5 s of silence."""


class AskedReads:
    """Reads that came in one turn, of any clients, until they are answered: see `paxos_twisted.replica.reads`."""

    __slots__ = ("age_ms", "port", "price", "reads", "streams", "times")

    def __init__(self, port: "ClientPort", age_ms: int) -> None:
        self.port = port
        self.age_ms = age_ms
        self.price = 0
        self.reads: list[Read[Any]] = []
        self.streams: list[ClientStream] = []
        """Of each, where it came from …"""
        self.times: list[float] = []
        """… and when."""

    def answer(self, results: Sequence[Any]) -> None:
        """Tell the results."""
        self.port.answer_reads(self, results)

    def turn_away(self, direction: Callable[[int, int], Reply]) -> None:
        """Send the clients elsewhere."""
        for read, stream in zip(self.reads, self.streams, strict=True):
            self.port.turn_away(stream, self.port.application.op_name(read.op), direction(read.client, read.seq))


class Arrivals:
    """The part of a client port that takes requests."""

    def __init__(self, port: "ClientPort", limits: Limits) -> None:
        self._port = port
        self._limits = limits
        self._price = pricing(port.application)
        self._turn = port.connections.turn
        self._arrived: deque[tuple[ClientStream, bytes, float]] = deque()  # frames, and when they were read
        self._asked: dict[int, AskedReads] = {}  # of this turn, by the age that is allowed
        self._line = Line()  # what has to wait, because the driver has enough to do
        self._read_in = -1  # the turn in which a frame was read last, and when its first one was
        self._read_at = 0.0
        self._taking_in = -1  # the turn in which something was taken in last, and what else may be looked at in it
        self._left = 0
        self._hold: tuple[Callable[[], bool], float] | None = None  # what all requests wait for, and until when

    def hold(self, is_over: Callable[[], bool], longest_s: float = HOLD_S) -> None:
        """Let all requests stand in line for a moment: clients that are sent away ask in circles, and then pause. They
        are taken in the first turn after that."""
        if not self.is_held:
            self._hold = is_over, self._port.connections.clock.seconds() + longest_s

    @property
    def is_held(self) -> bool:
        """See `hold`."""
        hold = self._hold
        if hold is not None and (hold[0]() or self._port.connections.clock.seconds() >= hold[1]):
            self._hold = None
        return self._hold is not None

    @property
    def waiting(self) -> Mapping[ClientStream, Sequence[Frame]]:
        """What stands in line, by connection."""
        return self._line.frames

    def holds(self) -> Iterator[tuple[FrameConnection, int]]:
        """The bytes that are kept here for connections."""
        for stream, payload, _ in self._arrived:
            yield stream.connection, len(payload)
        for stream, frames in self.waiting.items():
            yield stream.connection, sum(len(frame.payload) for frame in frames)

    def forget(self, stream: ClientStream) -> None:
        """A connection has ended."""
        self._line.forget(stream)

    def on_frames(self, stream: ClientStream, frames: Iterator[bytes], time: float | None = None) -> None:
        """Put aside what a client has sent, until everything that came in this turn has been read.

        `time`: when the frames were read, if that was in an earlier turn.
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
                self._stand_in_line()  # so it is not read, and told when these were taken
                break
        if count:
            stream.is_used()

    def take_in(self) -> None:
        """Hand what has arrived to the driver, as far as it takes it. Called before and after each flush.

        In one turn only so much is looked at, whatever becomes of it: a frame may be too dear to be taken as it is, and
        a node that takes no commands must tell each client so.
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
        """Validate requests up to a total cost of about `room`, and pass them to the driver as one batch."""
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
            except Exception as error:  # whatever a decoder may find to raise: it is the stream's fault, not ours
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
        if series is not None:  # it may take as long as thousands of them: those that came first go first
            self._take_series(stream, body, series, time)

    def _take_reads(self, stream: ClientStream, body: bytes, message: Reads[Any], time: float, expected: int) -> int:
        """Put reads with the others of this turn. Returns what they cost; 0: they are not taken, or not now."""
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
        """The frames that a client would have sent that asks for little at a time."""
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
            body = frame_of(raws[start:stop])  # as a whole, so that it is not found to cost more and cut again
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
        """Answer those of the commands that may not be taken, and return the others; nothing, if the stream fails."""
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
