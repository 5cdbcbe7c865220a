"""Collection of node state for `/status`, `/readyz`, `/members` and `/events`."""

import os
from collections.abc import Sequence
from typing import Any, cast

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

import paxos_twisted
from paxos_twisted.admin.schemas import MemberStatus, SettingsStatus
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NO_NODE, NO_SLOT, Role
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.engine import DiskState, PartialOrderEngine
from paxos_twisted.observability.events import EventReporter
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.integrity.state_access import Outlet
from paxos_twisted.server.epoch.assemble import NodeComponents
from paxos_twisted.server.epoch.state_hash import StateHash
from paxos_twisted.server.lifecycle import Lifecycle
from paxos_twisted.server.memory import MemoryCheck
from paxos_twisted.server.peers.faults import format_rule
from paxos_twisted.server.readiness import not_ready_reason
from paxos_twisted.server.subservices.replica_service import ReplicaService
from paxos_twisted.server.subservices.storage_service import StorageService
from paxos_twisted.server.web.responses import HttpResponse, json_response, text_response


class NodeStatusProvider:
    """The read-only view of a node that the HTTP handlers and the watchdog use."""

    def __init__(
        self,
        cluster: str,
        clock: IReactorTime,
        lifecycle: Lifecycle,
        replica: ReplicaService,
        storage: StorageService,
        events: EventReporter,
        memory: MemoryCheck,
    ) -> None:
        self._cluster = cluster
        self._clock = clock
        self._lifecycle = lifecycle
        self._replica = replica
        self._storage = storage
        self._events = events
        self._memory = memory
        self._started_s = clock.seconds()

    def not_ready_reason(self) -> str | None:
        """Return the reason the node cannot serve requests, or None if it is ready."""
        return not_ready_reason(self._lifecycle, self._replica.components)

    def is_leader(self) -> bool:
        """Return whether the node leads and is not shutting down."""
        components = self._replica.components
        return (
            not self._lifecycle.is_terminating
            and components is not None
            and components.driver.leader == self._replica.node
        )

    def get_events(self) -> dict[str, Any]:
        """Return the JSON value for `/events`."""
        return {"node": self._replica.node, "events": self._events.event_log.as_json()}

    def get_status(self) -> Any:
        """Return the JSON value for `/status`, or a Deferred of it."""
        components = self._replica.components
        if components is None:
            return {"cluster": self._cluster, "node": self._replica.node, "pid": os.getpid(), "ready": False}
        return get_state_hash(components).addCallback(self._build_status, components)

    def _build_status(self, state_hash: StateHash, components: NodeComponents) -> dict[str, Any]:
        """Combine the driver's status with process, network and storage details."""
        config = components.config
        store = self._storage.store
        reconfigurator = self._replica.reconfigurator
        assert reconfigurator is not None
        driver = components.driver
        links = components.links
        clients = components.clients
        driver_status = driver.describe()
        peers: dict[str, dict[str, Any]] = driver_status.get("peers", {})
        driver_status["peers"] = {
            str(peer): {
                "suspected": False,
                "adu": NO_SLOT,
                **peers.get(str(peer), {}),
                "up": peer in driver.status.established_peers and not self._lifecycle.files_lost,
                "rtt_ms": link.sample().rtt_ms,
                "dropped": sum(link.dropped.values()),
                "error": link.connect_error,
                "connection_refused": link.is_refused,
            }
            for peer, link in links.links.items()
        }
        driver_status["commands"]["from_snapshot"] = driver.state.slots_from_snapshot
        reason = self.not_ready_reason()
        # Until its inputs have stopped, such a node may still apply commands that a backup would miss.
        files_lost = self._lifecycle.files_lost if self._replica.inputs.is_stopped else ""
        if files_lost:  # The engine's view is frozen. Older tools also know that a fenced node takes no part.
            driver_status |= {"role": Role.FENCED, "leader": NO_NODE, "leader_address": None}
        gaps = _describe_gaps(driver_status.get("log", {}).get("skipped_slots", ()))
        return {
            "cluster": config.shared.cluster,
            "node": driver.node,
            "version": paxos_twisted.__version__,
            "pid": os.getpid(),
            "uptime_s": round(self._clock.seconds() - self._started_s, 3),
            **driver_status,
            "leader_address": driver_status["leader_address"] or "",
            "ready": reason is None,
            "not_ready": reason or "",
            "disk": {
                "state": driver.status.disk_state if driver.status.has_free_space else DiskState.FULL,
                "write_no": driver.status.last_write_no,
                "durable_write_no": driver.status.durable_write_no,
                "bytes": store.metrics.size_bytes + store.metrics.wal_bytes,
                "free_bytes": store.metrics.free_bytes,
            },
            "clients": len(clients.streams),
            "leader_changes": self._events.leader_changes,
            "state_hash": {"slot": state_hash.slot, "digest": state_hash.digest, "coverage": state_hash.coverage},
            "faults": None if links.faults is None else [format_rule(rule) for rule in links.faults.rules],
            "storage_id": driver.status.storage_id,
            "epoch": driver.status.metadata.epoch,
            "format": driver.state.application.format,
            "newest_format": LATEST_FORMAT,
            "application_version": driver.state.application_version,
            "supported_application_versions": driver.state.installed_versions.supported,
            "settings": config.shared.join_settings,
            "replicated_settings": SettingsStatus.from_state(driver.state.settings),
            "memory_warning": self._memory.warning,
            "incarnation": driver.state.incarnation,
            "recovery_id": driver.status.metadata.forced_recovery_id,
            "address": str(config.node(driver.node).address),
            "http": str(config.node(driver.node).http or ""),
            "members": _list_members(config, driver),
            "last_known_members": _to_member_statuses(reconfigurator.last_known_members),
            "since_ms": self._storage.record_join_times(driver.status.metadata),
            "learner": reconfigurator.learner_status,
            "files_lost": files_lost,
            "executed_set": None if reason is None else _get_executed_set(driver),
            "findings": [*self._storage.findings, *driver.status.join_problems, *links.rejections(), *gaps],
        }

    def render_members(self) -> HttpResponse:
        """Render the decided membership, or 503 if the node is not ready and may have missed a change."""
        components = self._replica.components
        reason = self.not_ready_reason()
        if components is None or reason is not None:
            return text_response(503, f"not ready: {reason}")
        members = sorted(components.driver.status.metadata.members, key=lambda member: member.node)
        return json_response([msgspec.structs.asdict(member) for member in members])


def get_state_hash(components: NodeComponents) -> Deferred[StateHash]:
    """Return the digest for `/status`, or the previous one if none may be computed now."""
    is_permitted = components.driver.access.permits(Outlet.DIGEST)
    return components.hasher.get(may_compute=is_permitted and not components.clients.admission.is_paused)


def _get_executed_set(driver: Driver) -> bytes | None:
    """Return the set of applied commands, or None if it is unknown or the applied slot determines it."""
    if driver.is_ordered or driver.apply_queue.command_count:
        return None
    return cast(PartialOrderEngine, driver.engine).executed_set()


def _describe_gaps(slots: Sequence[int]) -> list[str]:
    if not slots:
        return []
    return [
        f"skipped slot{'s' * (len(slots) > 1)} {', '.join(map(str, slots))} (--skip-slots); clients wait until the "
        "next leader fills the gap, so kill this node or run paxosctl move-leader"
    ]


def _list_members(config: Config, driver: Driver) -> list[MemberStatus]:
    metadata = driver.status.metadata
    if metadata.members:  # Preserve the decided order, which nodes that missed the reconfiguration need.
        return _to_member_statuses(metadata.members)
    storage_ids = dict(metadata.initial_members)
    return [MemberStatus.from_member_info(node.to_member_info(storage_ids.get(node.id, ""))) for node in config.nodes]


def _to_member_statuses(members: tuple[MemberInfo, ...]) -> list[MemberStatus]:
    return [MemberStatus.from_member_info(member) for member in members]
