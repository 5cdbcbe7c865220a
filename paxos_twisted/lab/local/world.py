"""A world of processes on this machine: a `LocalCluster` under Twisted's reactor. What blocks runs in a thread."""

import platform
from collections.abc import Mapping, Sequence
from functools import partial
from signal import SIGKILL, SIGSTOP, SIGTERM
from typing import Final

import twisted
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from paxos_twisted import __version__
from paxos_twisted.lab.faults import (
    CLOCK,
    CUT,
    FREEZE,
    FULL,
    HANDOVER,
    KILL,
    LEAVE,
    LOSE,
    MESSAGES,
    STOP,
    UPGRADE,
    VERSION,
    Blow,
    Fault,
)
from paxos_twisted.lab.live import Live
from paxos_twisted.lab.local import upkeep
from paxos_twisted.lab.local.cluster import GONE, RUNNING, LocalCluster
from paxos_twisted.observe.agreement import Statuses
from paxos_twisted.observe.node_api import NodeApi, NodeStatus
from paxos_twisted.types import NodeId

READY_S: Final = 60.0
"""A node that was started must be ready by then."""

SIGNALS: Final = {KILL: SIGKILL, STOP: SIGTERM, FREEZE: SIGSTOP, LOSE: SIGKILL}
HARMS: Final = (CLOCK, FULL)


class Processes(Live):
    """See `paxos_twisted.lab.world.World`. Whoever has made the cluster ends its processes."""

    def __init__(self, cluster: LocalCluster) -> None:
        super().__init__(cluster.config, cluster.directory)
        self.cluster = cluster
        self._upgrades = 0
        """So far. Each node is that many versions ahead, or one more."""

    async def up(self, *nodes: NodeId) -> None:
        """See `World`."""
        self.cluster.request_start(*nodes)  # not in a thread: nodes die with the thread that has started them
        await deferToThread(self.cluster.wait_ready, *nodes, timeout_s=READY_S)

    async def status(self) -> Statuses:
        """See `World`."""
        return await deferToThread(self.cluster.statuses)

    def cannot(self, fault: Fault) -> str:
        """See `World`."""
        known = (*SIGNALS, *HARMS, CUT, MESSAGES, HANDOVER, LEAVE, VERSION, UPGRADE)
        return "" if fault.kind in known else f"processes of this machine know no fault {fault.kind!r}"

    async def strike(self, fault: Fault) -> Blow:
        """See `World`."""
        await self.remember()
        begun_ns = self.now_ns()
        if fault.kind in SIGNALS:
            for index, node in enumerate(fault.nodes):
                if index == 1 and fault.options.get("apart_s"):
                    await deferLater(self.clock, fault.options["apart_s"])
                process = self.cluster.process(node)
                assert process is not None
                process.send(SIGNALS[fault.kind])
            blow = Blow(fault, begun_ns, self.now_ns())
            if fault.kind != FREEZE:
                await deferToThread(self._wait_gone, fault.nodes)
            return blow
        if fault.kind == LEAVE:
            await deferToThread(upkeep.leave, self.cluster, fault.nodes)
            return Blow(fault, begun_ns, self.now_ns())
        if fault.kind in HARMS:
            for node in fault.nodes:
                await self._restart(node, fault.kind)
        elif fault.kind == VERSION:
            for node in fault.nodes:
                self.cluster.ahead[node] += 1 if self.cluster.ahead[node] == self._upgrades else -1
                await self._restart(node)
        elif fault.kind == UPGRADE:
            self._upgrades += 1
            for node in reversed(fault.nodes):  # the leader last
                if self.cluster.ahead[node] < self._upgrades:
                    self.cluster.ahead[node] = self._upgrades
                    await self._restart(node)
            await deferToThread(upkeep.upgrade, self.cluster)
        else:
            await deferToThread(self.order, fault)
        return Blow(fault, begun_ns, self.now_ns())

    async def mend(self, blow: Blow) -> None:
        """See `World`."""
        blow.mended_ns = self.now_ns()
        if blow.fault.kind in (CUT, MESSAGES):
            await deferToThread(partial(self.order, blow.fault, is_over=True))
        elif blow.fault.kind in (LOSE, LEAVE):
            for node in blow.fault.nodes:
                await deferToThread(upkeep.empty, self.cluster, node)
            self.cluster.start(*blow.fault.nodes)
            await deferToThread(upkeep.join, self.cluster)
            await self.up()
        elif blow.fault.kind in HARMS:
            for node in blow.fault.nodes:
                await self._restart(node)
            await self.up()
        elif blow.fault.kind in SIGNALS:
            self.cluster.thaw(*blow.fault.nodes)
            await self.up(*blow.fault.nodes)

    async def restored(self) -> tuple[str, str]:
        """See `World`."""
        return await deferToThread(upkeep.restored, self.config, self.folder, self._upgrades)

    def facts(self) -> Mapping[str, str]:
        """See `World`."""
        return {
            "paxos-twisted": __version__,
            "engine": self.config.shared.engine,
            "application": self.config.shared.application,
            "Python": platform.python_version(),
            "Twisted": twisted.__version__,
            "machine": f"{platform.system()} {platform.release()}, {platform.machine()}; all nodes and clients on it",
            "nodes": f"{len(self.config.members)}, each a process with its own disk",
        }

    def running(self) -> Sequence[NodeApi]:
        """Those that move."""
        return [self.apis[node] for node in self.config.members if self.cluster.state(node) == RUNNING]

    async def _restart(self, node: NodeId, harm: str = "") -> None:
        """Start a node anew, with something wrong or nothing, and wait until that shows."""
        await deferToThread(self.cluster.stop, node)
        self.cluster.harms[node] = harm
        self.cluster.start(node)
        if harm == FULL:
            await deferToThread(self.cluster.until, partial(self._is_full, node), READY_S, f"node {node} has room")
        else:
            await deferToThread(self.cluster.wait_ready, node, timeout_s=READY_S)

    def _is_full(self, node: NodeId) -> bool:
        status = self.cluster.statuses()[node]
        return isinstance(status, NodeStatus) and status.disk.state == "full"

    def _wait_gone(self, nodes: Sequence[NodeId]) -> None:
        for node in nodes:
            self.cluster.until(lambda node=node: self.cluster.state(node) == GONE, 10.0, f"node {node} has not ended")  # type: ignore[misc]
