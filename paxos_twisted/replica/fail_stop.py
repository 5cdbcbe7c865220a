"""The driver behind a guard: whatever it raises stops the node.

Twisted logs what a protocol raises and closes that one connection, and a looping call that raises just ends. For the
driver neither will do: after an exception nobody knows what the engine holds, and it must not be asked again.
"""

from collections.abc import Callable, Sequence
from typing import Any

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState, LinkState
from paxos_twisted.protocol.command import Command, Series
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.reads import Asked


class Inputs:
    """The driver's inputs, as the network, the disk and the clock call them. None of them raises.

    Args:
        on_failure: called once, inside the `except` clause, with what was being done.
    """

    __slots__ = ("_on_failure", "driver", "is_stopped")

    driver: Driver
    """Set once, before any input."""

    def __init__(self, on_failure: Callable[[str], None]) -> None:
        self._on_failure = on_failure
        self.is_stopped = False
        """Inputs are ignored: the node has failed, or has stopped."""

    @property
    def room(self) -> int:
        """What the next requests may cost."""
        return self.driver.intake.room

    @property
    def is_outrun(self) -> bool:
        """Only little requests have room, for a while."""
        return self.driver.intake.is_outrun

    @property
    def leader(self) -> NodeId:
        """The known leader, or NO_NODE."""
        return self.driver.leader

    @property
    def has_much_to_do(self) -> bool:
        """Clients wait because much is asked."""
        return self.driver.intake.has_much_to_do

    @property
    def writes_done(self) -> int:
        """Number of the last write that is durable."""
        return self.driver.writes.durable_no

    def call(self, function: Callable[..., object], *arguments: Any) -> None:
        """Call something that feeds the driver."""
        if self.is_stopped:
            return
        try:
            function(*arguments)
        except Exception:
            self._fail(f"in {getattr(function, '__qualname__', function)}")

    def on_requests(self, body: bytes, commands: Sequence[Command[Any]], price: int) -> None:
        """Commands of clients."""
        self.call(self.driver.on_requests, body, commands, price)

    def on_series(self, raw: bytes, series: Series[Any]) -> None:
        """A series of a client."""
        self.call(self.driver.on_request, raw, series)

    def on_reads(self, asked: Asked) -> None:
        """Reads of a client that need no slot."""
        self.call(self.driver.on_reads, asked)

    def on_message(self, src: NodeId, message: Any) -> None:
        """A message from a peer."""
        if self.is_stopped:
            return
        try:
            self.driver.on_message(src, message)
        except Exception:
            self._fail(f"taking a {type(message).__name__} from node {src}")

    def on_persisted(self, write_no: int) -> None:
        """All writes up to `write_no` are durable."""
        if self.is_stopped:
            return
        try:
            self.driver.on_persisted(write_no)
        except Exception:
            self._fail("when a write was durable")

    def on_tick(self, now_ms: int) -> None:
        """Time."""
        self.call(self.driver.on_tick, now_ms)

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """The stream to a peer changed."""
        self.call(self.driver.on_link, node, state)

    def on_disk(self, state: DiskState) -> None:
        """The disk changed."""
        self.call(self.driver.on_disk, state)

    def flush(self) -> None:
        """The end of a turn."""
        if self.is_stopped:
            return
        try:
            self.driver.flush()
        except Exception:
            self._fail("at the end of a turn")

    def _fail(self, doing: str) -> None:
        self.is_stopped = True
        self._on_failure(doing)
