"""What all worlds of real nodes do alike: Twisted's reactor, TCP, and the nodes' HTTP pages. What blocks runs in a
thread."""

import contextlib
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from paxos_twisted.admin.admin_client import TIMEOUT_S, NodeApi, NodeError, apis_of, ask_all
from paxos_twisted.checker.failover.model import Event
from paxos_twisted.cli.trace import Told, film, tell
from paxos_twisted.common.address import Address
from paxos_twisted.common.clock import date_ns, monotonic_reactor
from paxos_twisted.common.process import tune_garbage_collection
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.observability.trace_types import Line, Story
from paxos_twisted.security.identity import my_identity
from paxos_twisted.transport.interfaces import Endpoint
from paxos_twisted.transport.transport import TcpEndpoint
from paxos_twisted_lab.backend import ClusterError, Value
from paxos_twisted_lab.faults import HANDOVER, Fault, rules_of
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.load_factor import crowd

CALM_S = 0.05
"""Reading what the nodes have noted holds up our clients. They get so long to go on, or the fault would be blamed."""


class Interrupted(Exception):
    """Somebody pressed ctrl-C."""


class Live:
    """See `paxos_twisted_lab.backend.World`. This part needs no right but that of a client and an operator."""

    def __init__(self, config: Config, folder: Path, timeout_s: float = TIMEOUT_S) -> None:
        """`timeout_s`: for each answer of a node."""
        self.config = config
        self.folder = folder
        self.clock: Any = monotonic_reactor()
        self.identity = my_identity(config.certs) if config.is_encrypted else None
        self.apis = apis_of(config, timeout_s)
        self.ahead_ns: Mapping[NodeId, int] = {}
        """What the clocks of nodes show more than ours, where they are others …"""
        self.uncertainty_ns = 0
        """… and by how much that may be wrong."""
        self._stories: dict[NodeId, Story] = {}
        self._told: Told = {}

    def now_ns(self) -> int:
        """The monotonic clock of this machine."""
        return time.monotonic_ns()

    def crowd(self) -> float:
        """See `World`."""
        return crowd()

    def dial(self, address: Address) -> Endpoint:
        """Over TCP."""
        return TcpEndpoint(self.clock, address, self.identity)

    async def events(self) -> tuple[Event, ...]:
        """See `World`."""
        asked = await deferToThread(ask_all, self.running(), NodeApi.events)
        found = [
            Event(self._ours_ns(node, one.time_ns), int(node), one.event, one.peer, one.rnd, one.cause)
            for node, told in asked.items()
            if not isinstance(told, NodeError)
            for one in told
        ]
        return tuple(sorted(found, key=lambda event: event.time_ns))

    async def lines(self) -> Sequence[Line]:
        """See `World`."""

        def ask(api: NodeApi) -> Story:
            return api.story(self._stories.get(api.node, Story()))

        asked = await deferToThread(ask_all, self.running(), ask)
        told = {node: story for node, story in asked.items() if isinstance(story, Story)}
        self._stories |= told
        found = [
            replace(line, time_ns=self._ours_ns(node, line.time_ns))
            for node, story in told.items()
            for line in story.lines
        ]
        return sorted(found, key=lambda line: line.time_ns)

    async def remember(self) -> None:
        """Before a fault: a node that dies takes with it what it has noted for a film."""
        self._told = await deferToThread(self._tell)
        await deferLater(self.clock, CALM_S)

    async def film(self) -> str:
        """See `World`."""
        told = await deferToThread(self._tell)
        return film(self.config, told, self._told) if told else ""

    async def restored(self) -> tuple[str, str]:
        """See `World`. The second cluster is on this machine."""
        return await deferToThread(maintenance.restored, self.config, self.folder)

    def running(self) -> Sequence[NodeApi]:
        """Nodes that can answer."""
        return list(self.apis.values())

    def order(self, fault: Fault, *, is_over: bool = False) -> None:
        """Faults that nodes make themselves, when they are told to.

        Raises:
            ClusterError: one does not.
        """
        rules = [] if is_over else rules_of(fault)
        name, body = ("handover", {}) if fault.kind == HANDOVER else ("fault", {"seed": 0, "rules": rules})
        for node in fault.nodes:
            try:
                self.apis[node].order(name, body)
            except NodeError as error:
                raise ClusterError(f"node {node}: {error}") from error

    def play(self, story: Callable[[], Awaitable[Value]]) -> Value:
        """Run the global reactor until the story is over.

        Raises:
            Interrupted: ctrl-C was pressed. The clients were closed in order.
        """
        from twisted.internet import task  # noqa: PLC0415 - an entry point

        tune_garbage_collection()  # else it walks the whole history again and again, while all clients stand still
        results: list[Value] = []

        async def whole() -> None:
            with contextlib.suppress(CancelledError):
                results.append(await story())

        def start(_: object) -> Deferred[None]:
            done = Deferred.fromCoroutine(whole())

            def end() -> Deferred[None]:
                done.cancel()
                return done

            self.clock.addSystemEventTrigger("before", "shutdown", end)
            return done

        code: object = None
        try:
            task.react(start)
        except SystemExit as end:  # so `react` always ends
            code = end.code
        if results:
            return results[0]
        if code:
            raise SystemExit(1)  # an exception of ours, which `react` has told on stderr
        raise Interrupted

    def _tell(self) -> Told:
        try:
            return tell({api.node: api for api in self.running()})
        except NodeError:
            return {}

    def _ours_ns(self, node: NodeId, time_ns: int) -> int:
        """A date that a node has told, by our monotonic clock."""
        return time_ns - self.ahead_ns.get(node, 0) - date_ns(0)
