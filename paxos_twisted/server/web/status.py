"""Collection of node state for `/status`, `/readyz`, `/members` and `/metrics`."""

import os
from typing import TYPE_CHECKING, Any

import msgspec

import paxos_twisted
from paxos_twisted.admin.admin_client import MemberStatus, SettingsStatus
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.nonblocking_output import count_dropped_lines
from paxos_twisted.common.types import NO_ROUND, NO_SLOT
from paxos_twisted.config.config import Config
from paxos_twisted.observability.metrics import Metrics
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.join_guard import JoinState
from paxos_twisted.server.assemble import NodeComponents
from paxos_twisted.server.peers.faults import format_rule
from paxos_twisted.server.peers.manager import PeerManager
from paxos_twisted.server.state_hash import StateHash
from paxos_twisted.server.web.http import HttpResponse, json_response, text_response
from paxos_twisted.storage.sqlite_store import SqliteStore

if TYPE_CHECKING:
    from paxos_twisted.server.service import NodeService


def not_ready_reason(components: NodeComponents | None) -> str | None:
    """Return the reason the node cannot serve requests, or None if it is ready."""
    if components is None:
        return "the node is recovering its log"
    driver, links = components.driver, components.links
    if components.clients.availability.is_draining:
        return components.clients.availability.cluster_conflict or "membership change in progress"
    if driver.join_guard.state is JoinState.FENCED:
        return driver.join_guard.describe_problem()
    rejections = links.rejections()
    if rejections and not any(link.is_up for link in links.links.values()):
        return rejections[0]
    if not driver.join_guard.is_participating:
        return f"{driver.join_guard.describe_problem()}{_format_link_errors(links)}"
    peer_count, connected_count = len(links.links), sum(map(driver.join_guard.is_established, links.links))
    if driver.not_ready_reason and connected_count + 1 <= (peer_count + 1) // 2:
        reason = f"no quorum: connected to {connected_count} of {peer_count} peers"
        return f"{reason}{_format_link_errors(links)}"
    return driver.not_ready_reason or None


def _format_link_errors(links: PeerManager) -> str:
    """Format link errors as a parenthesized suffix. Refused connections are omitted as normal during startup."""
    errors = {
        peer: link.rejection or link.connect_error
        for peer, link in links.links.items()
        if link.rejection or (link.connect_error and not link.is_refused)
    }
    descriptions = [f"node {peer}: {error}" for peer, error in errors.items()]
    return f" ({'; '.join(descriptions)})" if descriptions else ""


def get_status(node: "NodeService") -> Any:
    """Return the JSON value for `/status`, or a Deferred of it."""
    components = node.components
    if components is None:
        return {"cluster": node.config.shared.cluster, "node": node.node, "pid": os.getpid(), "ready": False}
    return components.hasher.get(may_compute=not components.clients.admission.is_paused).addCallback(
        _build_status, node, components
    )


def _build_status(state_hash: StateHash, node: "NodeService", components: NodeComponents) -> dict[str, Any]:
    """Combine the driver's status with process, network and storage details."""
    config, store = node.config, node.store
    driver, links, clients = components.driver, components.links, components.clients
    driver_status = driver.describe()
    peers: dict[str, dict[str, Any]] = driver_status.get("peers", {})
    driver_status["peers"] = {
        str(peer): {
            "suspected": False,
            "adu": NO_SLOT,
            **peers.get(str(peer), {}),
            "up": driver.join_guard.is_established(peer),
            "rtt_ms": link.rtt_ms(),
            "dropped": sum(link.dropped.values()),
            "error": link.connect_error,
            "connection_refused": link.is_refused,
        }
        for peer, link in links.links.items()
    }
    driver_status["commands"]["from_snapshot"] = driver.state.slots_from_snapshot
    reason = not_ready_reason(components)
    return {
        "cluster": config.shared.cluster,
        "node": driver.node,
        "version": paxos_twisted.__version__,
        "pid": os.getpid(),
        "uptime_s": round(node.reactor.seconds() - node.started_s, 3),
        **driver_status,
        "leader_address": driver_status["leader_address"] or "",
        "ready": reason is None,
        "not_ready": reason or "",
        "disk": {
            "state": driver.status.disk_state.value if driver.status.has_free_space else "full",
            "write_no": driver.writes.last_write_no,
            "durable_write_no": driver.writes.durable_write_no,
            "bytes": store.metrics.size_bytes + store.metrics.wal_bytes,
            "free_bytes": store.metrics.free_bytes,
        },
        "clients": len(clients.streams),
        "leader_changes": node.events.leader_changes,
        "state_hash": {"slot": state_hash.slot, "digest": state_hash.digest, "coverage": state_hash.coverage},
        "faults": None if links.faults is None else [format_rule(rule) for rule in links.faults.rules],
        "storage_id": driver.join_guard.storage_id,
        "epoch": driver.join_guard.metadata.epoch,
        "format": driver.state.application.format,
        "newest_format": LATEST_FORMAT,
        "settings": config.shared.join_settings,
        "replicated_settings": SettingsStatus.from_state(driver.state.settings),
        "recovery_id": driver.join_guard.metadata.forced_recovery_id,
        "address": str(config.node(node.node).address),
        "http": str(config.node(node.node).http or ""),
        "members": _list_members(config, driver),
        "last_known_members": _to_member_statuses(node.reconfiguration.machine.last_known_members),
        "since_ms": node.reconfiguration.join_times_ms(),
        "learner": node.reconfiguration.machine.learner_status,
        "findings": [*node.recovery_warnings, *driver.join_guard.list_problems(), *links.rejections()],
    }


def render_members(components: NodeComponents | None) -> HttpResponse:
    """Render the decided membership, or 503 if the node is not ready and may have missed a change."""
    reason = not_ready_reason(components)
    if components is None or reason is not None:
        return text_response(503, f"not ready: {reason}")
    members = sorted(components.driver.join_guard.metadata.members, key=lambda member: member.node)
    return json_response([msgspec.structs.asdict(member) for member in members])


def _list_members(config: Config, driver: Driver) -> list[MemberStatus]:
    metadata = driver.join_guard.metadata
    if metadata.members:  # Preserve the decided order, which nodes that missed the reconfiguration need.
        return _to_member_statuses(metadata.members)
    storage_ids = dict(metadata.initial_members)
    return [
        MemberStatus(node.id, str(node.address), str(node.http or ""), storage_ids.get(node.id, ""))
        for node in config.nodes
    ]


def _to_member_statuses(members: tuple[MemberInfo, ...]) -> list[MemberStatus]:
    return [MemberStatus(*msgspec.structs.astuple(member)) for member in members]


def refresh_metrics(node: "NodeService") -> None:
    """Update the metrics that are polled instead of maintained incrementally. This runs before each scrape."""
    node.metrics.log_lines_dropped = count_dropped_lines()
    if node.identity is not None:
        node.metrics.certificate_expiry = node.identity.credentials.expires_s
    _refresh_disk(node.metrics, node.store)
    if node.components is not None:
        _refresh_components(node.metrics, node.components)


def _refresh_components(metrics: Metrics, components: NodeComponents) -> None:
    driver, links, clients = components.driver, components.links, components.clients
    node = driver.node
    engine: Any = driver.engine
    state = driver.state
    metrics.is_leader = int(driver.leader == node)
    metrics.known_leader_id = driver.leader
    metrics.round = _promised_round(engine)
    metrics.decided_slot = engine.adu
    metrics.applied_slot = state.applied
    metrics.first_slot = getattr(engine, "first_log_slot", 0)
    metrics.slots_decided["command"] = state.commands_applied + state.duplicates
    metrics.slots_decided["noop"] = state.noops
    metrics.proposals_pending = engine.pending_count
    metrics.buffered_decisions = engine.status()["log"].get("buffered_slots", 0)
    metrics.sessions = len(state.sessions)
    metrics.session_ttl = state.settings.session_ttl_slots
    metrics.state_size = state.measure_size() or 0
    metrics.state_quota = state.settings.state_quota_bytes
    metrics.snapshot_slot = NO_SLOT if driver.snapshots.latest is None else driver.snapshots.latest.slot
    metrics.client_connections = len(clients.streams)
    for reason, count in links.drop_counts().items():
        metrics.messages_dropped[reason] = count
    for peer, link in links.links.items():
        name = str(peer)
        metrics.peer_up[name] = int(driver.join_guard.is_established(peer))
        metrics.peer_reconnects[name] = max(0, link.connect_count - 1)
        metrics.network_bytes[name, "sent"] = link.bytes_sent
        metrics.network_bytes[name, "received"] = links.bytes_received(peer)
        for message_type, count in link.sent.items():
            metrics.messages_sent[name, message_type.__name__] = count
        for message_type, count in links.received[peer].items():
            metrics.messages_received[name, message_type.__name__] = count


def _refresh_disk(metrics: Metrics, store: SqliteStore) -> None:
    """Copy the statistics that the store maintains in its own thread."""
    store_metrics = store.metrics
    metrics.wal_size = store_metrics.size_bytes + store_metrics.wal_bytes
    metrics.disk_free = store_metrics.free_bytes
    metrics.wal_errors = store_metrics.errors
    metrics.write_queue = store.queued_bytes
    durations = metrics.fsync_duration
    if len(durations.counts) == len(store_metrics.commit_seconds):
        durations.counts[:] = store_metrics.commit_seconds
        durations.sum = store_metrics.commit_seconds_sum


def _promised_round(engine: Any) -> int:
    rnd: int = getattr(engine, "round", NO_ROUND)
    return getattr(getattr(engine, "acceptor", None), "rnd", rnd)
