"""Administrative actions on a simulated cluster: membership changes, upgrades and user management."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.trace_types import Transition
from paxos_twisted.protocol.command import MemberInfo, SettingsChange, UserChange
from paxos_twisted_lab.simulator.applications import NEXT_FORMAT
from paxos_twisted_lab.simulator.trace_filter import format_nodes

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import SimCluster


class Operator:
    """The simulated counterpart of an administrator running `paxosctl`."""

    def __init__(self, cluster: "SimCluster") -> None:
        self._cluster = cluster

    def prepare_reconfiguration(self) -> None:
        """Request a recent snapshot on every node, as `paxosctl member` does before a membership change."""
        for host in self._cluster.nodes.values():
            host.run_admin_request(lambda driver: driver.prepare_transition())

    def set_members(self, members: Sequence[NodeId], format_version: int = 0) -> None:
        """Propose a reconfiguration, and retry until the epoch ends.

        Args:
            members: The new members, each identified by its current data directory.
            format_version: The cluster format version to switch to, or 0 to keep the current one.
        """
        cluster, membership = self._cluster, self._cluster.membership
        description = "finalize the upgrade" if format_version else f"change the membership to {format_nodes(members)}"
        format_version = format_version or cluster.model.application.format
        epoch = membership.epoch
        member_infos = tuple(
            MemberInfo(node, cluster.addresses[node], "", cluster.disk(node).storage_id) for node in members
        )

        def submit() -> None:
            if membership.epoch > epoch:
                return
            for host in cluster.nodes.values():
                is_available = host.driver is not None and host.epoch == epoch and not host.is_paused
                can_propose = (
                    host.engine is not None and host.engine.accepts_proposals and format_version <= host.version
                )
                if is_available and can_propose:
                    cluster.trace_change(host.node, f"is asked to {description}", Transition.MEMBERSHIP_CHANGE)
                    host.run_admin_request(lambda driver: driver.propose_reconfiguration(member_infos, format_version))
                    break
            cluster.scheduler.after(200, submit)

        cluster.log(lambda: f"membership change requested: {member_infos!r}")
        membership.requested.append(members)
        submit()

    def change_version(self, node: NodeId, version: int) -> None:
        """Restart a node with a release whose newest supported format is `version`."""
        cluster = self._cluster
        cluster.kill(node)
        cluster.trace_change(
            node, "is upgraded" if version == NEXT_FORMAT else "is downgraded", Transition.VERSION_CHANGED
        )
        cluster.nodes[node].version = version
        cluster.restart(node)

    def change_settings(self, change: SettingsChange, node: NodeId) -> None:
        """Propose a settings change once, at `node` if it accepts proposals and otherwise at any node that does."""
        cluster = self._cluster
        for host in (cluster.nodes[node], *cluster.nodes.values()):
            if host.engine is not None and host.engine.accepts_proposals and not host.is_paused:
                cluster.log(lambda: f"settings change requested: {change!r}")
                host.invariants.on_request(msgspec.msgpack.encode(change))
                host.run_admin_request(lambda driver: driver.change_settings(change, lambda: None))
                return

    def change_users(self, kind: Any, name: str, permissions: tuple[str, ...] = (), quota_bytes: int = 0) -> None:
        """Propose a user change, and retry until a node reports its result."""
        cluster = self._cluster
        now_ms = cluster.scheduler.now_ms
        change = UserChange(f"{now_ms}-{name}", now_ms, kind, name, permissions, quota_bytes=quota_bytes)
        cluster.invariants.on_request(msgspec.msgpack.encode(change))
        results: list[str] = []
        description = (
            f"set the permissions of {name} to {', '.join(permissions) or 'none'}"
            if kind == "set"
            else f"{kind.replace('-', ' ')} {name}"
        )

        def submit() -> None:
            if results:
                return
            for host in cluster.nodes.values():
                engine = host.engine
                if host.driver is not None and engine is not None and engine.accepts_proposals:
                    cluster.trace_change(host.node, f"is asked to {description}", Transition.USER_CHANGE)
                    host.run_admin_request(lambda driver: driver.change_users(change, results.append))
                    break
            cluster.scheduler.after(200, submit)

        cluster.log(lambda: f"user change requested: {change!r}")
        submit()
