"""A world of processes on this machine: a `LocalCluster` under Twisted's reactor. What blocks runs in a thread."""

import platform
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from signal import SIGKILL, SIGSTOP, SIGTERM
from tempfile import TemporaryDirectory
from typing import Final

import twisted
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from paxos_twisted import __version__
from paxos_twisted.admin.admin_client import NodeApi, NodeStatus
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.backend import ClusterError, Value
from paxos_twisted_lab.faults import (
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
from paxos_twisted_lab.live_backend import Live
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import GONE, RUNNING, LocalCluster
from paxos_twisted_lab.local.overlapping_faults import Mishap, Mishaps

READY_S: Final = 60.0
"""A node that was started must be ready by then."""

SIGNALS: Final = {KILL: SIGKILL, STOP: SIGTERM, FREEZE: SIGSTOP, LOSE: SIGKILL}
HARMS: Final = (CLOCK, FULL)


class Processes(Live):
    """See `paxos_twisted_lab.backend.World`. Whoever has made the cluster ends its processes."""

    def __init__(self, cluster: LocalCluster) -> None:
        super().__init__(cluster.config, cluster.directory)
        self.cluster = cluster
        self.mishaps = Mishaps()
        """What falls into an operator's commands."""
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
            await self._operate("remove", partial(maintenance.remove, self.cluster, fault.nodes))
            await deferToThread(self.cluster.stop, *fault.nodes)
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
            await self._operate("upgrade", partial(maintenance.upgrade, self.cluster))
            await deferToThread(maintenance.wait_upgraded, self.cluster)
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
                await deferToThread(maintenance.empty, self.cluster, node)
            self.cluster.start(*blow.fault.nodes)
            await deferToThread(maintenance.wait_answering, self.cluster)
            await self._operate("add", partial(maintenance.join, self.cluster))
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
        with TemporaryDirectory(prefix="second-", dir=self.folder) as name:
            file, ahead = Path(name) / "first.backup", self._upgrades
            digest = await self._operate("backup", partial(maintenance.back_up, self.config.path, file, ahead=ahead))
            await self.up()
            return digest, await deferToThread(maintenance.restore, self.config, file, ahead)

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

    async def _operate(self, name: str, command: Callable[[], Value]) -> Value:
        """Run an operator's command, while all nodes answer. If a fault falls into it, it may fail once."""
        mishap = self.mishaps.draw(name, self.config.members)

        async def timed() -> Value:
            since_ns = self.now_ns()
            result: Value = await deferToThread(command)
            self.mishaps.on_done(name, (self.now_ns() - since_ns) / 1e9)
            return result

        if mishap is None:
            return await timed()
        fault = mishap.fault
        if fault.kind in HARMS:  # they come with a restart, which takes longer than the command
            await self._start_again(fault.nodes[0], fault.kind)
        first = Deferred.fromCoroutine(timed())
        try:
            await self._suffer(mishap)
        except BaseException:
            first.addErrback(lambda _: None)
            raise
        with suppress(ClusterError):
            return await first
        self.mishaps.repeated += 1
        if name in ("backup", "upgrade"):  # all are members; the other commands wait by themselves
            await self.up()
        try:
            return await timed()
        except ClusterError as error:
            raise ClusterError(f"{fault.kind} at node {fault.nodes[0]} is over, and yet: {error}") from error

    async def _suffer(self, mishap: Mishap) -> None:
        """Wait for its moment, let it last, and end it. A node that learns or has left is never ready: it answers."""
        fault, (node,), kind = mishap.fault, mishap.fault.nodes, mishap.fault.kind
        await deferLater(self.clock, mishap.after_s)
        if kind == CUT:
            try:
                await deferToThread(self.order, fault)
            except ClusterError:  # it is no member just now, and takes no such order
                kind = FREEZE
        if kind in SIGNALS:
            process = self.cluster.process(node)
            assert process is not None
            process.send(SIGNALS[kind])
        await deferLater(self.clock, mishap.hold_s)
        if kind == FREEZE:
            self.cluster.thaw(node)
            return
        if kind == CUT:
            with suppress(ClusterError):  # then a restart ends it
                await deferToThread(partial(self.order, fault, is_over=True))
                return
        await self._start_again(node)

    async def _start_again(self, node: NodeId, harm: str = "") -> None:
        await deferToThread(self.cluster.stop, node)
        self.cluster.harms[node] = harm
        self.cluster.start(node)
        await deferToThread(maintenance.wait_answering, self.cluster, node)

    async def _restart(self, node: NodeId, harm: str = "") -> None:
        """Start a node anew, with something wrong or nothing, and wait until that shows."""
        await self._start_again(node, harm)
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
