"""The shipped client port in a simulated process; what it answers is shown to the invariants."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from math import ceil
from typing import TYPE_CHECKING, Any, cast

from paxos_twisted.protocol.client import Read, Reply, reply_to
from paxos_twisted.protocol.command import Command, Series
from paxos_twisted.replica.fail_stop import Inputs
from paxos_twisted.server.clients.admission import AskedReads
from paxos_twisted.server.clients.port import ClientPort, operations_of
from paxos_twisted.server.connections import Connections
from paxos_twisted.server.handshake import LocalNode
from paxos_twisted.server.listener import Listener
from paxos_twisted.server.turn import Turn
from paxos_twisted_lab.simulator.scheduler import Action, Timer
from paxos_twisted_lab.simulator.sockets import Socket

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster
    from paxos_twisted_lab.simulator.node import SimNode


class ProcessClock:
    """Time, as a process sees it that may be frozen or killed. [IReactorTime]"""

    def __init__(self, node: "SimNode", cluster: "Cluster") -> None:
        self._node = node
        self._incarnation = node.incarnation
        self._scheduler = cluster.scheduler
        self.seconds = cluster.clock.seconds

    def callLater(self, delay: float, callable: Callable[..., object], /, *args: Any) -> Timer:
        """Make a call after `delay` seconds; without a delay, at the end of this turn."""
        action: Action = partial(callable, *args) if args else callable
        if not delay:
            self._node.at_end_of_turn = action
            return Timer(action)
        return self._scheduler.timer(ceil(delay * 1000), lambda: self._call(action))

    def _call(self, action: Action) -> None:
        if self._node.is_running and self._node.incarnation == self._incarnation:
            self._node.hand_over(action)


class _Times:
    def observe(self, value: float, count: int = 1) -> None:
        """Nobody looks."""


class _Metrics:
    def __init__(self, operations: Sequence[str]) -> None:
        self.client_requests: dict[tuple[str, str], int] = defaultdict(int)
        self.client_redirects: dict[str, int] = defaultdict(int)
        self.feed_followers = self.feed_events = 0
        self.application_failures: dict[str, int] = defaultdict(int)
        self.client_request_duration = dict.fromkeys(operations, _Times())


class WatchedPort(ClientPort):
    """Made with the process."""

    def __init__(self, node: "SimNode", cluster: "Cluster", inputs: Inputs) -> None:
        clock = ProcessClock(node, cluster)
        self.turn = Turn(clock)
        state = node.state
        assert state is not None
        application = state.application
        super().__init__(
            local=LocalNode(
                node=node.node, members=cluster.ids, cluster=cluster.name, application=application.name, settings=""
            ),
            application=application,
            addresses=cluster.addresses,
            connections=Connections(clock, self.turn, {}),
            requests=inputs,
            applied=lambda: state.birth,
            metrics=_Metrics(operations_of(application)),
            takes_reads=cluster.takes_reads,
            users=state.users,
            limits=cluster.limits,
        )
        self.turn.before = self.turn.after = self.take_in
        self._listener = Listener(self.connections, cast(Any, None), self)  # peers come another way
        self.tell_members(node.seats)
        self._node = node
        self._cluster = cluster
        self._on_reply = partial(node.invariants.on_reply, node.node)

    def accept(self, socket: Socket) -> None:
        """Somebody connects."""
        socket.protocol = self._listener.buildProtocol(None)
        socket.protocol.makeConnection(socket)

    def answer(self, commands: Sequence[Command[Any] | Series[Any] | None], results: Sequence[Any]) -> None:
        """As in the base class."""
        for command, result in zip(commands, results, strict=True):
            if command is not None and self.is_here(command.client):
                self._on_reply(reply_to(command, result))
        super().answer(commands, results)

    def answer_reads(self, asked: AskedReads, results: Sequence[Any]) -> None:
        """As in the base class."""
        for read, time, result in zip(asked.reads, asked.times, results, strict=True):
            self._on_read(read, round(time * 1000), asked.age_ms, result)
        super().answer_reads(asked, results)

    def _on_read(self, read: Read[Any], came_ms: int, age_ms: int, result: Any) -> None:
        """A read was answered from the state as it is now."""
        node, cluster = self._node, self._cluster
        assert node.state is not None
        model, slot = cluster.model, node.state.applied
        asked = node.state.application.stamp(read.op, node.date())  # as `ReplicatedState.read` has done in this moment
        if cluster.film is not None and cluster.story is not None:
            cluster.story.read(node.node, slot, f"{read.client}/{read.seq} ", f"a read at {came_ms} ms")
        node.invariants.on_read(node.node, slot, asked, read.client, result)
        if age_ms > 0:
            model.old_reads.append((came_ms, age_ms, slot))
        elif not age_ms:
            model.reads.setdefault((read.client, read.seq), []).append((slot, result))

    def reply(self, client: int, reply: Reply) -> None:
        """As in the base class."""
        self._on_reply(reply)
        super().reply(client, reply)
