"""The production learner, adapted to call simulated nodes directly instead of over HTTP."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from io import BytesIO
from typing import TYPE_CHECKING, Any

from paxos_twisted.admin.admin_client import MemberStatus, NodeError, NodeStatus
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import ClusterSettings
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.server.learner import Learner
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.archive import LogSegment, encode_segment
from paxos_twisted.storage.backup import BackupHeader
from paxos_twisted_lab.simulator.environment import SimEnvironment

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.node import SimNode


class SimAdminClient:
    """An in-memory substitute for the admin API of `node`, as reachable from `caller`."""

    def __init__(self, env: SimEnvironment, caller: "SimNode", node: NodeId) -> None:
        self.node = node
        self._env = env
        self._caller = caller

    def with_timeout(self, timeout_s: float) -> "SimAdminClient":
        """Ignore the timeout, because simulated requests succeed or fail immediately."""
        del timeout_s
        return self

    @contextmanager
    def post_streaming(self, name: str, request: dict[str, Any]) -> Iterator[BytesIO]:
        """Serve a request for a backup or a log segment."""
        host = self._env.hosts[self.node]
        driver = host.driver
        if driver is None or not self._caller.can_reach(host):
            raise NodeError("node is unreachable")
        if name == "backup":
            yield BytesIO(b"".join(host.backup()))
            return
        tail = driver.tail.read_page(request["log"], request["slot"], request["learner"])
        if tail is None or (driver.not_ready_reason and tail.is_complete):
            raise NodeError("log segment is unavailable")
        yield BytesIO(encode_segment(LogSegment(request["log"], request["slot"], 0, *tail)))


class SimLearner(Learner):
    """The learner of one simulated process."""

    def __init__(self, env: SimEnvironment, host: "SimNode") -> None:
        engine, application = env.spec.adapter.name, env.spec.workload.name
        unused_fields: Any = dict.fromkeys(
            ("settings", "snapshot_interval_slots", "session_ttl_slots", "state_quota_mib", "members")
        )
        shared = ClusterSettings(cluster=env.spec.name, engine=engine, application=application, **unused_fields)
        super().__init__(host.node, shared, self._make_sim_clients, env.spec.limits)
        self._env = env
        self._host = host

    def _make_sim_clients(self, members: Sequence[MemberInfo]) -> dict[NodeId, Any]:
        env, host = self._env, self._host
        return {node: SimAdminClient(env, host, node) for node in env.spec.ids if node != host.node}

    def _make_empty_state(self, header: BackupHeader) -> ReplicatedState:
        return self._env.spec.make_empty_state(header.format)

    def poll(self) -> None:
        """Fetch the state from a serving node, if any. Nodes in the hypothetical next format are skipped."""
        env = self._env
        statuses = [
            NodeStatus(
                env.spec.name,
                peer.node,
                role="leader" if peer.driver.leader == peer.node else "follower",
                ready=not peer.driver.not_ready_reason,
                epoch=peer.epoch,
                members=[
                    MemberStatus(member.node, member.address, member.http, member.storage_id) for member in peer.members
                ],
            )
            for peer in env.hosts.values()
            if peer.driver is not None and self._host.can_reach(peer) and peer.disk.format_version == LATEST_FORMAT
        ]
        self._fetched_s = float("-inf")  # Disable the retry delay, which uses the real clock.
        self.fetch_state(statuses, self._host.disk.storage_id)
        if self.has_state:
            env.tracer.on_change(self._host.node, "has fetched a snapshot and replicates as a learner")
