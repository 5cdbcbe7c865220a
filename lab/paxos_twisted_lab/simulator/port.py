"""The production client port, instrumented to report replies to the invariant checker."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from math import ceil
from typing import TYPE_CHECKING, Any, cast

from paxos_twisted.protocol.client import ReadRequest, Reply, make_reply
from paxos_twisted.protocol.command import Command, OpBatch
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.server.clients.admission import ClientReadBatch
from paxos_twisted.server.clients.port import ClientPort, operation_labels
from paxos_twisted.server.connections import ConnectionRegistry
from paxos_twisted.server.handshake import LocalNode
from paxos_twisted.server.listener import Listener
from paxos_twisted.server.turn import TurnScheduler
from paxos_twisted_lab.simulator.environment import SimEnvironment
from paxos_twisted_lab.simulator.scheduler import Action, Timer
from paxos_twisted_lab.simulator.sockets import SimSocket

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.node import SimNode


class ProcessClock:
    """An `IReactorTime` subset whose calls wait while the process is paused and are dropped when it exits."""

    def __init__(self, node: "SimNode", env: SimEnvironment) -> None:
        self._node = node
        self._incarnation = node.incarnation
        self._scheduler = env.scheduler
        self.seconds = env.clock.seconds

    def callLater(self, delay: float, callable: Callable[..., object], /, *args: Any) -> Timer:
        """Schedule a call after `delay` seconds, or at the end of this turn if `delay` is 0."""
        action: Action = partial(callable, *args) if args else callable
        if not delay:
            self._node.at_end_of_turn = action
            return Timer(action)
        return self._scheduler.start_timer(ceil(delay * 1000), lambda: self._call(action))

    def _call(self, action: Action) -> None:
        if self._node.is_running and self._node.incarnation == self._incarnation:
            self._node.dispatch(action)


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


class InstrumentedPort(ClientPort):
    """The client port of one simulated process."""

    def __init__(self, node: "SimNode", env: SimEnvironment, inputs: FailStopDriver) -> None:
        clock = ProcessClock(node, env)
        self.turn = TurnScheduler(clock)
        state = node.state
        assert state is not None
        application = state.application
        super().__init__(
            local_node=LocalNode(
                node=node.node,
                members=env.spec.ids,
                cluster=env.spec.name,
                application=application.name,
                settings={},
            ),
            application=application,
            addresses=env.spec.addresses,
            connections=ConnectionRegistry(clock, self.turn, {}),
            request_sink=inputs,
            applied_slot=lambda: state.session_start,
            metrics=_StubMetrics(operation_labels(application)),
            supports_read_index=env.get_tuning(node.node, node.incarnation).uses_read_index,
            users=state.users,
            limits=env.spec.limits,
        )
        self.turn.before_flush = self.turn.after_flush = self.admit_pending
        self._listener = Listener(self.connections, cast(Any, None), self)  # Peers use SimNetwork instead.
        self.announce_members(node.members)
        self._node = node
        self._env = env
        self._on_reply = partial(node.invariants.on_reply, node.node)

    def accept(self, socket: SimSocket) -> None:
        """Attach a protocol to a new client connection."""
        socket.protocol = self._listener.buildProtocol(None)
        socket.protocol.makeConnection(socket)

    def send_results(self, commands: Sequence[Command[Any] | OpBatch[Any] | None], results: Sequence[Any]) -> None:
        for command, result in zip(commands, results, strict=True):
            if command is not None and self.is_connected(command.client):
                self._on_reply(make_reply(command, result))
        super().send_results(commands, results)

    def send_read_results(self, batch: ClientReadBatch, results: Sequence[Any]) -> None:
        for read, time, result in zip(batch.reads, batch.arrival_times, results, strict=True):
            self._on_read(read, round(time * 1000), batch.max_staleness_ms, result)
        super().send_read_results(batch, results)

    def _on_read(self, read: ReadRequest[Any], arrival_ms: int, max_staleness_ms: int, result: Any) -> None:
        """Check and record a read that was just served from the current state."""
        node, env = self._node, self._env
        assert node.state is not None
        model, slot = env.model, node.state.applied
        # Use the same timestamp as `ReplicatedState.read`.
        stamped_op = node.state.application.stamp(read.op, node.cluster_time())
        if env.recorder is not None and env.tracer.messages is not None:
            env.tracer.messages.on_read(node.node, slot, f"{read.client}/{read.seq}", f"@{arrival_ms}")
        node.invariants.on_read(node.node, slot, stamped_op, read.client, result)
        if max_staleness_ms > 0:
            model.stale_reads.append((arrival_ms, max_staleness_ms, slot))
        elif not max_staleness_ms:
            model.reads.setdefault((read.client, read.seq), []).append((slot, result))

    def reply(self, client: int, reply: Reply) -> None:
        self._on_reply(reply)
        super().reply(client, reply)
