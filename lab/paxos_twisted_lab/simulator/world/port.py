"""The production client port, instrumented to report replies to the invariant checker."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from math import ceil
from typing import Any

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.protocol.client import ReadRequest, Reply, make_reply
from paxos_twisted.protocol.command import Command, MemberInfo, Rejection
from paxos_twisted.server.clients.interfaces import ReplyChannel
from paxos_twisted.server.clients.pending import ClientReadBatch, PendingRequests
from paxos_twisted.server.net.turn import TurnScheduler
from paxos_twisted.server.subservices.listener import Listener
from paxos_twisted_lab.simulator.devices.scheduler import Action, Scheduler, Timer, VirtualClock
from paxos_twisted_lab.simulator.devices.sockets import SimSocket
from paxos_twisted_lab.simulator.world.instrumented import InstrumentedState


class ProcessClock:
    """An `IReactorTime` subset whose calls wait while the process is paused and are dropped when it exits.

    Args:
        scheduler: The simulation's scheduler.
        dispatch: Runs a due call in the process.
    """

    def __init__(self, scheduler: Scheduler, dispatch: Callable[[Action], None]) -> None:
        self.seconds = VirtualClock(scheduler).seconds
        self.at_end_of_turn: list[Action] = []
        """The callbacks to run at the end of the current reactor turn."""
        self._scheduler = scheduler
        self._dispatch = dispatch
        self._is_stopped = False

    def callLater(self, delay: float, callable: Callable[..., object], /, *args: Any) -> Timer:
        """Schedule a call after `delay` seconds, or at the end of this turn if `delay` is 0."""
        action: Action = partial(callable, *args) if args else callable
        if not delay:
            self.at_end_of_turn.append(action)
            return Timer(action)
        return self._scheduler.start_timer(ceil(delay * 1000), lambda: self._call(action))

    def stop(self) -> None:
        """Drop all scheduled calls."""
        self._is_stopped = True
        self.at_end_of_turn = []

    def _call(self, action: Action) -> None:
        if not self._is_stopped:
            self._dispatch(action)


class _NullHistogram:
    def observe(self, value: float, count: int = 1) -> None:
        """Discard the observation."""


class _StubMetrics:
    def __init__(self, operations: Sequence[str]) -> None:
        self.client_requests: dict[tuple[str, str], int] = defaultdict(int)
        self.client_redirects: dict[str, int] = defaultdict(int)
        self.subscriptions = self.subscription_events = 0
        self.application_failures: dict[str, int] = defaultdict(int)
        self.client_request_duration = dict.fromkeys(operations, _NullHistogram())


def accept_socket(listener: Listener, socket: SimSocket) -> None:
    """Attach a protocol to a new client connection."""
    socket.protocol = listener.buildProtocol(None)
    socket.protocol.makeConnection(socket)


class InstrumentedRequests(PendingRequests):
    """The pending requests of one simulated process.

    Args:
        node: The process's node ID.
        state: The state from which reads are served, which provides the checker of the current epoch.
        turn: The process's turn scheduler.
        cluster_time: Returns the time in milliseconds with which reads are stamped.
        trace_read: Called with the node, slot, call ID and arrival time of each read.
    """

    def __init__(
        self,
        node: NodeId,
        state: InstrumentedState,
        turn: TurnScheduler,
        cluster_time: Callable[[], int],
        trace_read: Callable[[NodeId, Slot, str, str], None] | None,
    ) -> None:
        super().__init__(state.application, _StubMetrics(state.application.op_names), turn)
        self._node = node
        self._state = state
        self._cluster_time = cluster_time
        self._trace_read = trace_read

    def _on_reply(self, reply: Reply) -> None:
        self._state.invariants.on_reply(self._node, reply)

    def add_commands(self, channel: ReplyChannel, commands: Sequence[Command[Any]], received_at: float) -> bool:
        self._state.invariants.attempts.update((command.client, command.seq) for command in commands)
        return super().add_commands(channel, commands, received_at)

    def abort_all(self, detail: str, redirect_target: MemberInfo | None = None) -> None:
        if redirect_target is not None:
            for key, session in self.sessions.items():
                for seq in session.pending:
                    self._state.invariants.on_abandoned(self._node, key ^ self.hash_mask, seq)
        super().abort_all(detail, redirect_target)

    def send_results(self, commands: Sequence[Command[Any] | None], results: Sequence[Any]) -> None:
        for command, result in zip(commands, results, strict=True):
            if command is not None and self.is_connected(command.client):
                self._record_if_retried_read(command, result)
                self._on_reply(make_reply(command, result))
        super().send_results(commands, results)

    def _record_if_retried_read(self, command: Command[Any], result: Any) -> None:
        """Check a read against the current state if it is in the log, but was served again without a slot."""
        if type(command.op) in self._state.application.read_types and type(result) is not Rejection:
            effect = self._state.invariants.model.find_effect(command.client, command.seq, result)
            if effect is not None and effect[1] != result:
                self._on_read(ReadRequest(command.client, command.seq, command.op), 0, 0, result)

    def send_read_results(self, batch: ClientReadBatch, results: Sequence[Any]) -> None:
        for read, time, result in zip(batch.reads, batch.arrival_times, results, strict=True):
            self._on_read(read, round(time * 1000), batch.max_staleness_ms, result)
        super().send_read_results(batch, results)

    def _on_read(self, read: ReadRequest[Any], arrival_ms: int, max_staleness_ms: int, result: Any) -> None:
        """Check and record a read that was just served from the current state."""
        model = self._state.invariants.model
        slot = self._state.applied
        model.set_time(self._cluster_time())  # The same as in `ReplicatedState.read`.
        if self._trace_read is not None:
            self._trace_read(self._node, slot, f"{read.client}/{read.seq}", f"@{arrival_ms}")
        self._state.invariants.on_read(self._node, slot, read.op, read.client, result)
        if max_staleness_ms > 0:
            model.stale_reads.append((arrival_ms, max_staleness_ms, slot))
        elif not max_staleness_ms:
            model.reads.setdefault((read.client, read.seq), []).append((slot, result))

    def reply(self, client: int, reply: Reply) -> None:
        self._on_reply(reply)
        super().reply(client, reply)
