"""What a node says of itself: /status, /readyz, and the gauges of /metrics."""

import os
from typing import TYPE_CHECKING, Any

import msgspec

import paxos_twisted
from paxos_twisted.admin.admin_client import MemberStatus
from paxos_twisted.common.address import REFUSED
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.nonblocking_output import dropped_lines
from paxos_twisted.common.types import NO_ROUND, NO_SLOT
from paxos_twisted.config.config import Config
from paxos_twisted.observability.metrics import Metrics
from paxos_twisted.protocol.command import Seat
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.join_guard import Part
from paxos_twisted.server.assemble import Parts
from paxos_twisted.server.peers.faults import format_rule
from paxos_twisted.server.peers.manager import PeerLinks
from paxos_twisted.server.state_hash import StateHash
from paxos_twisted.server.web.http import Reply, as_json, sentence
from paxos_twisted.storage.sqlite_store import SqliteStore

if TYPE_CHECKING:
    from paxos_twisted.server.service import NodeService


def not_ready(parts: Parts | None) -> str | None:
    """Why the node does not serve, or None."""
    if parts is None:
        return "the node reads its log"
    driver, links = parts.driver, parts.links
    if parts.clients.is_draining:
        return parts.clients.rival or "the members change"
    if driver.participation.part is Part.FORGOTTEN:
        return driver.participation.problem()
    rejections = links.rejections()
    if rejections and not any(link.is_up for link in links.links.values()):
        return rejections[0]
    if not driver.participation.takes_part:
        return f"{driver.participation.problem()}{_troubles(links)}"
    others, connected = len(links.links), sum(map(driver.participation.speaks_with, links.links))
    if driver.lack and connected + 1 <= (others + 1) // 2:
        reason = f"this node is connected with {connected} of {others} others, and a majority of all is needed"
        return f"{reason}{_troubles(links)}"
    return driver.lack or None


def _troubles(links: PeerLinks) -> str:
    """Why there are no links to peers, in brackets. That nobody listens there yet is no news."""
    reasons = {peer: link.rejection or link.trouble for peer, link in links.links.items()}
    troubles = {peer: reason for peer, reason in reasons.items() if reason not in ("", REFUSED)}
    told = [f"node {peer}: {trouble}" for peer, trouble in troubles.items()]
    return f" ({'; '.join(told)})" if told else ""


def status(node: "NodeService") -> Any:
    """The JSON of /status, or a Deferred of it."""
    parts = node.parts
    if parts is None:
        return {"cluster": node.config.shared.cluster, "node": node.node, "pid": os.getpid(), "ready": False}
    return parts.hasher.get(may_begin=not parts.clients.arrivals.is_held).addCallback(_status, node, parts)


def _status(state_hash: StateHash, node: "NodeService", parts: Parts) -> dict[str, Any]:
    """What driver and engine say of themselves, and what only the shell knows."""
    config, store = node.config, node.store
    driver, links, clients = parts.driver, parts.links, parts.clients
    found = driver.status()
    peers: dict[str, dict[str, Any]] = found.get("peers", {})
    found["peers"] = {
        str(peer): {
            "suspected": False,
            "adu": NO_SLOT,
            **peers.get(str(peer), {}),
            "up": driver.participation.speaks_with(peer),
            "rtt_ms": link.rtt_ms(),
            "dropped": sum(link.dropped.values()),
            "trouble": link.trouble,
        }
        for peer, link in links.links.items()
    }
    found["commands"]["from_snapshot"] = driver.state.from_snapshot
    why_not = not_ready(parts)
    return {
        "cluster": config.shared.cluster,
        "node": driver.node,
        "version": paxos_twisted.__version__,
        "pid": os.getpid(),
        "uptime_s": round(node.reactor.seconds() - node.started_s, 3),
        **found,
        "leader_address": found["leader_address"] or "",
        "ready": why_not is None,
        "not_ready": why_not or "",
        "disk": {
            "state": driver.disk_state.value if driver.reports.has_room else "full",
            "write_no": driver.writes.last_no,
            "durable_write_no": driver.writes.durable_no,
            "bytes": store.metrics.size_bytes + store.metrics.wal_bytes,
            "free_bytes": store.metrics.free_bytes,
        },
        "clients": len(clients.streams),
        "leader_changes": node.events.leader_changes,
        "state_hash": {"slot": state_hash.slot, "digest": state_hash.digest, "coverage": state_hash.coverage},
        "faults": None if links.faults is None else [format_rule(rule) for rule in links.faults.rules],
        "identity": driver.participation.identity,
        "epoch": driver.participation.standing.epoch,
        "format": driver.state.application.format,
        "newest_format": NEWEST,
        "settings": config.shared.digest_without_members(),
        "rescue": driver.participation.standing.rescue,
        "address": str(config.node(node.node).address),
        "http": str(config.node(node.node).http or ""),
        "members": _members(config, driver),
        "later_members": _as_members(node.later.seats(driver.participation.standing)),
        "since_ms": node.epochs.since_ms(),
        "learner": node.epochs.learner_status(),
        "findings": [*node.findings, *driver.participation.problems(), *links.rejections()],
    }


def members_page(parts: Parts | None) -> Reply:
    """/members: those that the cluster has decided on. Only a node that serves tells: others may have missed that."""
    why_not = not_ready(parts)
    if parts is None or why_not is not None:
        return sentence(503, f"not ready: {why_not}")
    seats = sorted(parts.driver.participation.standing.seats, key=lambda seat: seat.node)
    return as_json([msgspec.structs.asdict(seat) for seat in seats])


def _members(config: Config, driver: Driver) -> list[MemberStatus]:
    standing = driver.participation.standing
    if standing.seats:  # this node may be none of them any more. Who has missed the seal needs their order
        return _as_members(standing.seats)
    identities = dict(standing.founders)
    return [
        MemberStatus(node.id, str(node.address), str(node.http or ""), identities.get(node.id, ""))
        for node in config.nodes
    ]


def _as_members(seats: tuple[Seat, ...]) -> list[MemberStatus]:
    return [MemberStatus(*msgspec.structs.astuple(seat)) for seat in seats]


def refresh(node: "NodeService") -> None:
    """Set the gauges and counters that are cheaper to ask for than to keep. Called before each scrape."""
    node.metrics.log_lines_dropped = dropped_lines()
    if node.identity is not None:
        node.metrics.certificate_end = node.identity.papers.ends_s
    _refresh_disk(node.metrics, node.store)
    if node.parts is not None:
        _refresh_parts(node.metrics, node.parts)


def _refresh_parts(metrics: Metrics, parts: Parts) -> None:
    driver, links, clients = parts.driver, parts.links, parts.clients
    node = driver.node
    engine: Any = driver.engine
    state = driver.state
    metrics.is_leader = int(driver.leader == node)
    metrics.known_leader_id = driver.leader
    metrics.round = _promised(engine)
    metrics.decided_slot = engine.adu
    metrics.applied_slot = state.applied
    metrics.first_slot = getattr(engine, "log_first", 0)
    metrics.slots_decided["command"] = state.commands_applied + state.duplicates
    metrics.slots_decided["noop"] = state.noops
    metrics.proposals_open = engine.waiting
    metrics.buffered_decisions = engine.status()["log"].get("buffered_slots", 0)
    metrics.sessions = len(state.sessions)
    metrics.snapshot_slot = NO_SLOT if driver.snapshots.newest is None else driver.snapshots.newest.slot
    metrics.client_connections = len(clients.streams)
    for reason, count in links.dropped().items():
        metrics.messages_dropped[reason] = count
    for peer, link in links.links.items():
        name = str(peer)
        metrics.peer_up[name] = int(driver.participation.speaks_with(peer))
        metrics.peer_reconnects[name] = max(0, link.connects - 1)
        metrics.network_bytes[name, "sent"] = link.bytes_sent
        metrics.network_bytes[name, "received"] = links.bytes_received(peer)
        for kind, count in link.sent.items():
            metrics.messages_sent[name, kind.__name__] = count
        for kind, count in links.received[peer].items():
            metrics.messages_received[name, kind.__name__] = count


def _refresh_disk(metrics: Metrics, store: SqliteStore) -> None:
    """The store counts in its own thread."""
    stored = store.metrics
    metrics.wal_size = stored.size_bytes + stored.wal_bytes
    metrics.disk_free = stored.free_bytes
    metrics.wal_errors = stored.errors
    metrics.write_queue = store.queued_bytes
    durations = metrics.fsync_duration
    if len(durations.counts) == len(stored.commit_seconds):
        durations.counts[:] = stored.commit_seconds
        durations.sum = stored.commit_seconds_sum


def _promised(engine: Any) -> int:
    rnd: int = getattr(engine, "round", NO_ROUND)
    return getattr(getattr(engine, "acceptor", None), "rnd", rnd)
