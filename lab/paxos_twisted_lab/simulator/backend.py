"""A world in virtual time: stories are played on a simulated cluster, and every invariant is checked at every event."""

import platform
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
from prometheus_client import CollectorRegistry
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from paxos_twisted import __version__
from paxos_twisted.admin.admin_client import NobodyListens, NodeError, NodeStatus, NodeUnreachable
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.checker.failover.model import Event
from paxos_twisted.common.address import Address
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import load, make_config
from paxos_twisted.observability.events import Events
from paxos_twisted.observability.metric_types import Labels
from paxos_twisted.observability.metrics import Metrics
from paxos_twisted.observability.trace_types import Line
from paxos_twisted.security.identity import Identity
from paxos_twisted.server.peers.faults import parse_rule
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.transport.interfaces import Clock, Endpoint
from paxos_twisted_lab.backend import ClusterError, Value
from paxos_twisted_lab.faults import CUT, FREEZE, HANDOVER, KILL, MESSAGES, STOP, Blow, Fault, rules_of
from paxos_twisted_lab.simulator.applications import Workload
from paxos_twisted_lab.simulator.clients import dial
from paxos_twisted_lab.simulator.cluster import Cluster
from paxos_twisted_lab.simulator.invariants import Violation
from paxos_twisted_lab.simulator.message_trace import Story
from paxos_twisted_lab.simulator.node import SimNode

READY_S: Final = 60.0

POLL_S: Final = 0.005


class Simulated:
    """See `paxos_twisted_lab.backend.World`.

    Args:
        seed: everything that is random in the cluster.
        folder: for the configuration, and what a story keeps.
        about: the cluster, see `make_config`.
    """

    identity: Identity | None = None
    uncertainty_ns = 0

    def __init__(self, seed: int, folder: Path, **about: Any) -> None:
        self.folder = folder
        folder.mkdir(parents=True, exist_ok=True)
        path = folder / "cluster.yml"
        path.write_text(make_config(**{"cluster": "simulated", **about}))
        self.config = load(path)
        shared = self.config.shared
        self.cluster = Cluster(
            seed,
            nodes=len(self.config.members),
            engine=shared.engine,
            application=Workload(shared.application, is_brittle=False),
            settings=shared.settings,
            snapshot_every=shared.snapshot_every,
            session_expiry=shared.session_expiry,
            self_check_every=16,
            reads_take_slots=shared.reads_take_slots,
        )
        assert self.cluster.addresses == self.config.addresses
        self.cluster.name = shared.cluster
        self.clock: Clock = self.cluster.clock
        self.now_ns = self.cluster.clock.now_ns
        self._lines: list[Line] = []
        for node, machine in self.cluster.nodes.items():
            peers = tuple(str(peer) for peer in self.config.members if peer != node)
            metrics = Metrics(CollectorRegistry(), Labels(peers=peers, engine=shared.engine, app=shared.application))
            machine.events = Events(node, metrics, self.clock.seconds, self.now_ns)

    def crowd(self) -> float:
        """See `World`."""
        return 1.0

    def dial(self, address: Address) -> Endpoint:
        """See `World`."""
        return dial(self.cluster, 0)(address)

    async def up(self, *nodes: NodeId) -> None:
        """See `World`."""
        for node in nodes or self.config.members:
            self.cluster.restart(node)
        for node in nodes or self.config.members:
            await self._until(partial(self._is_ready, node), f"node {node} is not ready")

    async def status(self) -> Statuses:
        """See `World`."""
        return {node: self._status(machine) for node, machine in self.cluster.nodes.items()}

    async def events(self) -> tuple[Event, ...]:
        """See `World`."""
        found = [
            Event(one["time_ns"], node, one["event"], one.get("peer"), one.get("rnd"), one.get("cause", ""))
            for node, machine in self.cluster.nodes.items()
            if machine.events is not None and machine.is_running and not machine.is_frozen
            for one in machine.events.happenings.as_json()
        ]
        return tuple(sorted(found, key=lambda event: event.time_ns))

    async def lines(self) -> Sequence[Line]:
        """See `World`. From the first question on."""
        if self.cluster.story is None:
            self.cluster.story = Story(self.cluster, self._lines.append)
        told, self._lines[:] = self._lines[:], []
        return told

    async def film(self) -> str:
        """See `World`."""
        return ""

    def cannot(self, fault: Fault) -> str:
        """See `World`."""
        known = (KILL, STOP, FREEZE, CUT, MESSAGES, HANDOVER)
        return "" if fault.kind in known else f"a simulated story cannot have the fault {fault.kind!r}"

    async def strike(self, fault: Fault) -> Blow:
        """See `World`."""
        begun_ns, cluster = self.now_ns(), self.cluster
        if fault.kind in (CUT, MESSAGES):
            for rule in rules_of(fault):
                cluster.add_rule(parse_rule(rule))
            return Blow(fault, begun_ns, begun_ns)
        strike = {KILL: cluster.kill, STOP: cluster.stop, FREEZE: cluster.freeze, HANDOVER: self._hand_over}[fault.kind]
        for index, node in enumerate(fault.nodes):
            if index == 1 and fault.options.get("apart_s"):
                await deferLater(self.clock, fault.options["apart_s"])  # type: ignore[arg-type]
            strike(node)
        blow = Blow(fault, begun_ns, self.now_ns())
        if fault.kind == STOP:
            nodes = [cluster.nodes[node] for node in fault.nodes]
            await self._until(lambda: not any(node.is_running for node in nodes), "a node has not ended")
        return blow

    async def mend(self, blow: Blow) -> None:
        """See `World`."""
        blow.mended_ns = self.now_ns()
        if blow.fault.kind in (CUT, MESSAGES):
            for rule in rules_of(blow.fault):
                self.cluster.remove_rule(parse_rule(rule))
            return
        for node in blow.fault.nodes:
            self.cluster.thaw(node)
        await self.up(*blow.fault.nodes)

    async def restored(self) -> None:
        """See `World`."""

    def facts(self) -> Mapping[str, str]:
        """See `World`."""
        shared = self.config.shared
        return {
            "paxos-twisted": __version__,
            "engine": shared.engine,
            "application": shared.application,
            "Python": platform.python_version(),
            "nodes": f"{len(self.config.members)}, simulated, in virtual time",
        }

    def play(self, story: Callable[[], Awaitable[Value]]) -> Value:
        """Run one event after the other until the story is over.

        Raises:
            Violation: an invariant is broken.
        """
        done = Deferred.fromCoroutine(_awaited(story()))
        ends: list[Value | Failure] = []
        done.addBoth(ends.append)
        try:
            self._run_until(ends)
        except Violation:
            for node in self.config.members:  # nothing counts any more but that the story ends in order
                self.cluster.kill(node)
            done.cancel()
            self._run_until(ends)
            raise
        (end,) = ends
        if isinstance(end, Failure):
            end.raiseException()
        return end

    # Inside

    def _run_until(self, ends: list[Any]) -> None:
        scheduler = self.cluster.scheduler
        while not ends:
            scheduler.step(scheduler.now_ms + 1000)

    async def _until(self, is_done: Callable[[], bool], trouble: str) -> None:
        until = self.clock.seconds() + READY_S
        while not is_done():
            if self.clock.seconds() > until:
                raise ClusterError(f"{trouble} after {READY_S:g} s")
            await deferLater(self.clock, POLL_S)  # type: ignore[arg-type]

    def _is_ready(self, node: NodeId) -> bool:
        driver = self.cluster.nodes[node].driver
        return driver is not None and not driver.lack

    def _hand_over(self, node: NodeId) -> None:
        self.cluster.nodes[node].ask(lambda driver: driver.engine.resign("asked"))

    def _status(self, machine: SimNode) -> NodeStatus | NodeError:
        driver, state, events = machine.driver, machine.state, machine.events
        if driver is None or state is None or events is None:
            return NobodyListens("nobody listens")
        if machine.is_frozen:
            return NodeUnreachable("it does not answer")
        found = driver.status()
        peers = found.get("peers", {})
        found["commands"]["from_snapshot"] = state.from_snapshot
        picture = ReplicatedState.photograph(state)  # nobody needs to know
        while picture.next_piece() is not None:
            pass
        more = {
            "cluster": self.config.shared.cluster,
            "node": machine.node,
            "uptime_s": (self.cluster.scheduler.now_ms - machine.started_ms) / 1000,
            "ready": not driver.lack,
            "not_ready": driver.lack,
            "peers": {
                str(peer): {**peers.get(str(peer), {}), "up": driver.participation.speaks_with(peer)}
                for peer in self.config.members
                if peer != machine.node
            },
            "leader_changes": events.leader_changes,
            "state_hash": {"slot": picture.slot, "digest": picture.digest()},
        }
        return msgspec.convert(found | more, NodeStatus)


async def _awaited(value: Awaitable[Value]) -> Value:
    return await value
