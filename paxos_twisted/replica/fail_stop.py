"""A fail-stop wrapper that stops the node on any exception from the driver.

By default, Twisted logs an exception and closes only the affected connection or looping call. That is unsafe here:
after an exception the engine's state is undefined, and it must not be called again.

Suppose that the driver fails after it has taken a vote from the engine, but before it has submitted the record to the
disk. The engine believes that the vote is being written. If the node kept running, it would acknowledge a retransmitted
Accept with a vote that no restart can recover.
"""

from collections.abc import Callable, Sequence
from typing import Any

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState, LinkState
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.forwarding import ForwardedRun
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.requests.reads import ReadBatch


class FailStopDriver:
    """Entry points through which the network, the disk and timers call the driver. They never raise.

    Args:
        on_failure: Called once, from within the `except` clause, with a description of the failed activity.
    """

    __slots__ = ("_on_failure", "driver", "is_stopped")

    driver: Driver
    """The wrapped driver, which must be set before the first input."""

    def __init__(self, on_failure: Callable[[str], None]) -> None:
        self._on_failure = on_failure
        self.is_stopped = False
        """Whether the node has failed or stopped, so that inputs are ignored."""

    @property
    def admission_budget(self) -> int:
        """The remaining cost budget for new requests."""
        return self.driver.admission_budget

    @property
    def inflight_cost(self) -> int:
        """The total cost of the admitted requests that were neither executed nor forwarded."""
        return self.driver.inflight_cost

    @property
    def quorum_latency_s(self) -> float:
        """The time that the latest run or read index took, whichever is longer."""
        return self.driver.quorum_latency_s

    @property
    def is_throttled(self) -> bool:
        """Whether backpressure currently restricts admission to cheap requests."""
        return self.driver.is_throttled

    @property
    def leader(self) -> NodeId:
        """The current leader, or `NO_NODE` if it is unknown."""
        return self.driver.leader

    @property
    def is_busy(self) -> bool:
        """Whether replies are delayed by load."""
        return self.driver.is_busy

    @property
    def is_transferring(self) -> bool:
        """Whether replies may be delayed by bulk data that is moving on a peer link."""
        return self.driver.is_transferring

    @property
    def durable_write_no(self) -> int:
        """The number of the last durable write."""
        return self.driver.writes.durable_write_no

    def call(self, function: Callable[..., object], *arguments: Any) -> None:
        """Call `function` unless the node has stopped, and stop the node if it raises."""
        if self.is_stopped:
            return
        try:
            function(*arguments)
        except Exception:
            self._fail(f"in {getattr(function, '__qualname__', function)}")

    def on_requests(self, body: bytes, commands: Sequence[Command[Any]], cost: int) -> None:
        self.call(self.driver.on_requests, body, commands, cost)

    def forward(self, body: bytes, commands: Sequence[Command[Any]], cost: int) -> None:
        self.call(self.driver.forward, body, commands, cost)

    def on_forwarded(self, run: ForwardedRun, *, is_draining: bool) -> None:
        self.call(self.driver.on_forwarded, run, is_draining)

    def expedite_decisions(self) -> None:
        self.call(self.driver.expediter.request)

    def on_reads(self, batch: ReadBatch) -> None:
        self.call(self.driver.on_reads, batch)

    def on_message(self, src: NodeId, message: Any) -> None:
        if self.is_stopped:
            return
        try:
            self.driver.on_message(src, message)
        except Exception:
            self._fail(f"handling {type(message).__name__} from node {src}")

    def on_persisted(self, write_no: int) -> None:
        if self.is_stopped:
            return
        try:
            self.driver.on_persisted(write_no)
        except Exception:
            self._fail("handling a write completion")

    def on_tick(self, now_ms: int) -> None:
        self.call(self.driver.on_tick, now_ms)

    def on_link(self, node: NodeId, state: LinkState) -> None:
        self.call(self.driver.on_link, node, state)

    def on_disk(self, state: DiskState) -> None:
        self.call(self.driver.on_disk, state)

    def flush(self) -> None:
        if self.is_stopped:
            return
        try:
            self.driver.flush()
        except Exception:
            self._fail("flushing output at the end of a reactor turn")

    def _fail(self, activity: str) -> None:
        self.is_stopped = True
        self._on_failure(activity)
