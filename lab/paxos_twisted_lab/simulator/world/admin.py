"""Administrative actions on a simulated cluster: membership changes, upgrades and user management."""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.traces.trace_types import Transition
from paxos_twisted.protocol.command import MemberInfo, SettingsChange, UserChange
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted_lab.simulator.tracing.trace_filter import format_nodes
from paxos_twisted_lab.simulator.world.environment import SimEnvironment
from paxos_twisted_lab.simulator.world.node import SimNode


class Operator:
    """The simulated counterpart of an administrator running `paxosctl`."""

    def __init__(self, env: SimEnvironment, nodes: Mapping[NodeId, SimNode]) -> None:
        self._nodes = nodes
        self._env = env
        self._retry_ms = 200 + (env.spec.wan.reconfiguration_ms if env.spec.wan else 0)

    def prepare_reconfiguration(self) -> None:
        """Request a recent snapshot on every node, as `paxosctl member` does before a membership change."""
        for host in self._nodes.values():
            host.run_admin_request(lambda driver: driver.prepare_transition())

    def set_members(self, members: Sequence[NodeId], format_version: int = 0, patience_ms: float = inf) -> None:
        """Propose a reconfiguration, and retry until the epoch ends or the operator gives up.

        Args:
            members: The new members, each identified by its current data directory.
            format_version: The cluster format version to switch to, or 0 to keep the current one. The application
                switches to the version in the same release.
            patience_ms: The time after which the operator stops retrying.
        """
        env = self._env
        membership = self._env.membership
        description = "finalize the upgrade" if format_version else f"change the membership to {format_nodes(members)}"
        format_version = format_version or env.model.application.format
        newest = get_installed_versions(env.spec.workload.make_application(format_version)).newest
        upgrade = newest if newest.number > env.model.application.version else None
        epoch = membership.epoch
        deadline_ms = env.scheduler.now_ms + patience_ms
        member_infos = tuple(
            MemberInfo(node, env.spec.addresses[node], "", self._nodes[node].disk.storage_id) for node in members
        )

        def submit() -> None:
            if membership.epoch > epoch or env.scheduler.now_ms > deadline_ms:
                return
            for host in self._nodes.values():
                is_available = host.driver is not None and host.epoch == epoch and not host.is_paused
                can_propose = (
                    host.engine is not None and host.engine.accepts_proposals and format_version <= host.version
                )
                if is_available and can_propose:
                    env.tracer.on_change(host.node, f"is asked to {description}", Transition.MEMBERSHIP_CHANGE)
                    host.propose_reconfiguration(member_infos, format_version, upgrade)
                    break
            env.scheduler.after(self._retry_ms, submit)

        env.tracer.log(lambda: f"membership change requested: {member_infos!r}")
        membership.requested.append(member_infos)
        submit()

    def change_settings(self, change: SettingsChange, node: NodeId) -> None:
        """Propose a settings change once, at `node` if it accepts proposals and otherwise at any node that does."""
        for host in (self._nodes[node], *self._nodes.values()):
            if host.engine is not None and host.engine.accepts_proposals and not host.is_paused:
                self._env.tracer.log(lambda: f"settings change requested: {change!r}")
                host.invariants.on_request(msgspec.msgpack.encode(change))
                host.run_admin_request(lambda driver: driver.change_settings(change, lambda: None))
                return

    def change_users(self, kind: Any, name: str, permissions: tuple[str, ...] = (), quota_bytes: int = 0) -> None:
        """Propose a user change, and retry until a node reports its result."""
        env = self._env
        now_ms = env.scheduler.now_ms
        change = UserChange(f"{now_ms}-{name}", now_ms, kind, name, permissions, quota_bytes=quota_bytes)
        env.membership.invariants.on_request(msgspec.msgpack.encode(change))
        results: list[str] = []
        description = (
            f"set the permissions of {name} to {', '.join(permissions) or 'none'}"
            if kind == "set"
            else f"{kind.replace('-', ' ')} {name}"
        )

        def submit() -> None:
            if results:
                return
            for host in self._nodes.values():
                engine = host.engine
                if host.driver is not None and engine is not None and engine.accepts_proposals:
                    env.tracer.on_change(host.node, f"is asked to {description}", Transition.USER_CHANGE)
                    host.run_admin_request(lambda driver: driver.change_users(change, results.append))
                    break
            env.scheduler.after(self._retry_ms, submit)

        env.tracer.log(lambda: f"user change requested: {change!r}")
        submit()
