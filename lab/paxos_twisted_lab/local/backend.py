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
from paxos_twisted.admin.admin_client import AdminClient
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.harness.faults import (
    CLOCK_SKEW,
    DISK_FULL,
    DISK_LOSS,
    KILL,
    LEADER_TRANSFER,
    MESSAGE_FAULT,
    PARTITION,
    PAUSE,
    REMOVE_MEMBERS,
    STOP,
    UPGRADE,
    VERSION_CHANGE,
    Fault,
    InjectedFault,
)
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import EXITED, RUNNING, LocalCluster
from paxos_twisted_lab.local.live_backend import LiveBackend
from paxos_twisted_lab.local.overlapping_faults import OverlappingFault, OverlapScheduler

READY_TIMEOUT_S: Final = 60.0
"""Maximum time for a started node to become ready."""

SIGNALS: Final = {KILL: SIGKILL, STOP: SIGTERM, PAUSE: SIGSTOP, DISK_LOSS: SIGKILL}
STARTUP_FAULTS: Final = (CLOCK_SKEW, DISK_FULL)


class LocalBackend(LiveBackend):
    """A `Backend` for local processes. The caller is responsible for stopping them."""

    def __init__(self, cluster: LocalCluster) -> None:
        super().__init__(cluster.config, cluster.directory)
        self.cluster = cluster
        self.overlap_scheduler = OverlapScheduler()
        """The source of faults to inject during admin commands."""
        self._upgrades = 0
        """Number of cluster upgrades so far. Each node is this many versions ahead, or one more."""

    async def start_nodes(self, *nodes: NodeId) -> None:
        self.cluster.request_start(*nodes)  # Stay in the main thread, because nodes die with their parent thread.
        await deferToThread(self.cluster.wait_ready, *nodes, timeout_s=READY_TIMEOUT_S)

    async def fetch_statuses(self) -> Statuses:
        return await deferToThread(self.cluster.statuses)

    def unsupported_reason(self, fault: Fault) -> str:
        supported = (
            *SIGNALS,
            *STARTUP_FAULTS,
            PARTITION,
            MESSAGE_FAULT,
            LEADER_TRANSFER,
            REMOVE_MEMBERS,
            VERSION_CHANGE,
            UPGRADE,
        )
        return "" if fault.kind in supported else f"the processes backend does not support the fault {fault.kind!r}"

    async def inject(self, fault: Fault) -> InjectedFault:
        start_ns = self.now_ns()
        if fault.kind in SIGNALS:
            for index, node in enumerate(fault.nodes):
                if index == 1 and fault.options.get("stagger_s"):
                    await deferLater(self.clock, fault.options["stagger_s"])
                process = self.cluster.process(node)
                assert process is not None
                process.send(SIGNALS[fault.kind])
            injected = InjectedFault(fault, start_ns, self.now_ns())
            if fault.kind != PAUSE:
                await deferToThread(self._wait_exited, fault.nodes)
            return injected
        if fault.kind == REMOVE_MEMBERS:
            await self._run_admin_command("remove", partial(maintenance.remove_members, self.cluster, fault.nodes))
            await deferToThread(self.cluster.stop, *fault.nodes)
            return InjectedFault(fault, start_ns, self.now_ns())
        if fault.kind in STARTUP_FAULTS:
            for node in fault.nodes:
                await self._restart(node, fault.kind)
        elif fault.kind == VERSION_CHANGE:
            for node in fault.nodes:
                self.cluster.versions_ahead[node] += 1 if self.cluster.versions_ahead[node] == self._upgrades else -1
                await self._restart(node)
        elif fault.kind == UPGRADE:
            self._upgrades += 1
            for node in reversed(fault.nodes):  # Upgrade the leader last.
                if self.cluster.versions_ahead[node] < self._upgrades:
                    self.cluster.versions_ahead[node] = self._upgrades
                    await self._restart(node)
            await self._run_admin_command("upgrade", partial(maintenance.finalize_upgrade, self.cluster))
            await deferToThread(maintenance.wait_upgraded, self.cluster)
        else:
            await deferToThread(self.send_fault_request, fault)
        return InjectedFault(fault, start_ns, self.now_ns())

    async def heal(self, injected: InjectedFault) -> None:
        injected.healed_ns = self.now_ns()
        if injected.fault.kind in (PARTITION, MESSAGE_FAULT):
            await deferToThread(partial(self.send_fault_request, injected.fault, heal=True))
        elif injected.fault.kind in (DISK_LOSS, REMOVE_MEMBERS):
            for node in injected.fault.nodes:
                await deferToThread(maintenance.wipe_data, self.cluster, node)
            self.cluster.start(*injected.fault.nodes)
            await deferToThread(maintenance.wait_responsive, self.cluster)
            await self._run_admin_command("add", partial(maintenance.add_members, self.cluster))
            await self.start_nodes()
        elif injected.fault.kind in STARTUP_FAULTS:
            for node in injected.fault.nodes:
                await self._restart(node)
            await self.start_nodes()
        elif injected.fault.kind in SIGNALS:
            self.cluster.resume(*injected.fault.nodes)
            await self.start_nodes(*injected.fault.nodes)

    async def back_up_and_restore(self) -> tuple[str, str]:
        with TemporaryDirectory(prefix="second-", dir=self.directory) as name:
            file = Path(name) / "first.backup"
            versions_ahead = self._upgrades
            digest = await self._run_admin_command(
                "backup", partial(maintenance.back_up, self.config.path, file, versions_ahead=versions_ahead)
            )
            await self.start_nodes()
            return digest, await deferToThread(maintenance.restore, self.config, file, versions_ahead)

    def describe_environment(self) -> Mapping[str, str]:
        return {
            "paxos-twisted": __version__,
            "engine": self.config.shared.engine,
            "application": self.config.shared.application,
            "Python": platform.python_version(),
            "Twisted": twisted.__version__,
            "host": f"{platform.system()} {platform.release()}, {platform.machine()}; runs all nodes and clients",
            "nodes": f"{len(self.config.members)}, each a process with its own disk",
        }

    def responsive_apis(self) -> Sequence[AdminClient]:
        """Return the admin clients of the nodes that are running and not paused."""
        return [self.apis[node] for node in self.config.members if self.cluster.state(node) == RUNNING]

    async def _run_admin_command[Value](self, name: str, command: Callable[[], Value]) -> Value:
        """Run an admin command, possibly during a fault. If it fails under a fault, retry it once after healing."""
        overlap = self.overlap_scheduler.choose(name, self.config.members)

        async def run_timed() -> Value:
            start_ns = self.now_ns()
            result: Value = await deferToThread(command)
            self.overlap_scheduler.on_done(name, (self.now_ns() - start_ns) / 1e9)
            return result

        if overlap is None:
            return await run_timed()
        fault = overlap.fault
        # These faults need a restart, which takes longer than the command, so inject them first.
        if fault.kind in STARTUP_FAULTS:
            await self._respawn(fault.nodes[0], fault.kind)
        first_attempt = Deferred.fromCoroutine(run_timed())
        try:
            await self._run_overlapping_fault(overlap)
        except BaseException:
            first_attempt.addErrback(lambda _: None)
            raise
        with suppress(ClusterError):
            return await first_attempt
        self.overlap_scheduler.retried += 1
        if name in ("backup", "upgrade"):  # All nodes are members here. The other commands do their own waiting.
            await self.start_nodes()
        try:
            return await run_timed()
        except ClusterError as error:
            self.overlap_scheduler.failed += 1
            raise ClusterError(
                f"command still fails after healing {fault.kind} on node {fault.nodes[0]}: {error}"
            ) from error

    async def _run_overlapping_fault(self, overlap: OverlappingFault) -> None:
        """Inject a fault after its delay, and heal it after its duration.

        Learners and removed nodes never become ready, so a restarted node only has to respond.
        """
        fault = overlap.fault
        (node,) = overlap.fault.nodes
        kind = overlap.fault.kind
        await deferLater(self.clock, overlap.delay_s)
        if kind == PARTITION:
            try:
                await deferToThread(self.send_fault_request, fault)
            except ClusterError:  # A node that is not currently a member rejects fault rules.
                kind = PAUSE
        if kind in SIGNALS:
            process = self.cluster.process(node)
            assert process is not None
            process.send(SIGNALS[kind])
        await deferLater(self.clock, overlap.duration_s)
        if kind == PAUSE:
            self.cluster.resume(node)
            return
        if kind == PARTITION:
            with suppress(ClusterError):  # On failure, the restart below clears the rules.
                await deferToThread(partial(self.send_fault_request, fault, heal=True))
                return
        await self._respawn(node)

    async def _respawn(self, node: NodeId, fault_kind: str = "") -> None:
        await deferToThread(self.cluster.stop, node)
        self.cluster.startup_faults[node] = fault_kind
        self.cluster.start(node)
        await deferToThread(maintenance.wait_responsive, self.cluster, node)

    async def _restart(self, node: NodeId, fault_kind: str = "") -> None:
        """Restart a node with an optional fault, and wait until it is ready or reports the full disk."""
        await self._respawn(node, fault_kind)
        if fault_kind == DISK_FULL:
            await deferToThread(
                self.cluster.wait_until,
                partial(self._is_disk_full, node),
                READY_TIMEOUT_S,
                f"node {node} does not report a full disk",
            )
        else:
            await deferToThread(self.cluster.wait_ready, node, timeout_s=READY_TIMEOUT_S)

    def _is_disk_full(self, node: NodeId) -> bool:
        status = self.cluster.statuses()[node]
        return isinstance(status, NodeStatus) and status.disk.state == DiskState.FULL

    def _wait_exited(self, nodes: Sequence[NodeId]) -> None:
        for node in nodes:
            self.cluster.wait_until(
                lambda node=node: self.cluster.state(node) == EXITED,  # type: ignore[misc]
                10.0,
                f"node {node} has not exited",
            )
