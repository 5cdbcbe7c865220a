"""The experiment backend for a `LocalCluster`. Blocking calls run in the reactor's thread pool."""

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
"""Maximum time for a started node to become ready."""

SIGNALS: Final = {KILL: SIGKILL, STOP: SIGTERM, FREEZE: SIGSTOP, LOSE: SIGKILL}
HARMS: Final = (CLOCK, FULL)


class Processes(Live):
    """A `paxos_twisted_lab.backend.Backend` for local processes. The caller is responsible for stopping them."""

    def __init__(self, cluster: LocalCluster) -> None:
        super().__init__(cluster.config, cluster.directory)
        self.cluster = cluster
        self.mishaps = Mishaps()
        """The source of faults to inject during admin commands."""
        self._upgrades = 0
        """Number of cluster upgrades so far. Each node is this many versions ahead, or one more."""

    async def up(self, *nodes: NodeId) -> None:
        self.cluster.request_start(*nodes)  # Stay in the main thread, because nodes die with their parent thread.
        await deferToThread(self.cluster.wait_ready, *nodes, timeout_s=READY_S)

    async def status(self) -> Statuses:
        return await deferToThread(self.cluster.statuses)

    def cannot(self, fault: Fault) -> str:
        known = (*SIGNALS, *HARMS, CUT, MESSAGES, HANDOVER, LEAVE, VERSION, UPGRADE)
        return "" if fault.kind in known else f"processes of this machine know no fault {fault.kind!r}"

    async def strike(self, fault: Fault) -> Blow:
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
            for node in reversed(fault.nodes):  # Upgrade the leader last.
                if self.cluster.ahead[node] < self._upgrades:
                    self.cluster.ahead[node] = self._upgrades
                    await self._restart(node)
            await self._operate("upgrade", partial(maintenance.upgrade, self.cluster))
            await deferToThread(maintenance.wait_upgraded, self.cluster)
        else:
            await deferToThread(self.order, fault)
        return Blow(fault, begun_ns, self.now_ns())

    async def mend(self, blow: Blow) -> None:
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
        with TemporaryDirectory(prefix="second-", dir=self.folder) as name:
            file, ahead = Path(name) / "first.backup", self._upgrades
            digest = await self._operate("backup", partial(maintenance.back_up, self.config.path, file, ahead=ahead))
            await self.up()
            return digest, await deferToThread(maintenance.restore, self.config, file, ahead)

    def facts(self) -> Mapping[str, str]:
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
        """Return the admin clients of the nodes that are running and not paused."""
        return [self.apis[node] for node in self.config.members if self.cluster.state(node) == RUNNING]

    async def _operate(self, name: str, command: Callable[[], Value]) -> Value:
        """Run an admin command, possibly during a fault. If it fails under a fault, retry it once after healing."""
        mishap = self.mishaps.draw(name, self.config.members)

        async def timed() -> Value:
            since_ns = self.now_ns()
            result: Value = await deferToThread(command)
            self.mishaps.on_done(name, (self.now_ns() - since_ns) / 1e9)
            return result

        if mishap is None:
            return await timed()
        fault = mishap.fault
        # These faults need a restart, which takes longer than the command, so inject them first.
        if fault.kind in HARMS:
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
        if name in ("backup", "upgrade"):  # All nodes are members here. The other commands do their own waiting.
            await self.up()
        try:
            return await timed()
        except ClusterError as error:
            raise ClusterError(f"{fault.kind} at node {fault.nodes[0]} is over, and yet: {error}") from error

    async def _suffer(self, mishap: Mishap) -> None:
        """Inject a fault after its delay, and heal it after its duration.

        Learners and removed nodes never become ready, so a restarted node only has to respond.
        """
        fault, (node,), kind = mishap.fault, mishap.fault.nodes, mishap.fault.kind
        await deferLater(self.clock, mishap.after_s)
        if kind == CUT:
            try:
                await deferToThread(self.order, fault)
            except ClusterError:  # A node that is not currently a member rejects fault rules.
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
            with suppress(ClusterError):  # On failure, the restart below clears the rules.
                await deferToThread(partial(self.order, fault, is_over=True))
                return
        await self._start_again(node)

    async def _start_again(self, node: NodeId, harm: str = "") -> None:
        await deferToThread(self.cluster.stop, node)
        self.cluster.harms[node] = harm
        self.cluster.start(node)
        await deferToThread(maintenance.wait_answering, self.cluster, node)

    async def _restart(self, node: NodeId, harm: str = "") -> None:
        """Restart a node with an optional fault, and wait until it is ready or reports the full disk."""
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
