"""Checks of the driver's own messages against the sender's disk at the moment that they are sent [rules 49, 53]."""

from collections.abc import Callable
from typing import Any, Final

from paxos_twisted.consensus.node_metadata import JoinHandshake, extract_process_nonce
from paxos_twisted.consensus.read_index import ReadIndexReply
from paxos_twisted.protocol.forwarding import ExpediteDecisions, ForwardedRun, ForwardRejected
from paxos_twisted.replica.catch_up.state_transfer import (
    ProgressReport,
    SnapshotData,
    SnapshotOffer,
    SnapshotRequest,
    SnapshotUnavailable,
    Throttle,
)
from paxos_twisted_lab.simulator.checks.invariants import Invariants
from paxos_twisted_lab.simulator.devices.disk import SimDisk


def _check_progress(checker: Invariants, message: ProgressReport | JoinHandshake, disk: SimDisk, _: SimDisk) -> None:
    """Check that a power loss cannot make the sender look like a node that has lost durable state."""
    if message.last_record_no > (durable := disk.read_end_marker().seq):
        checker.report_rule_breach(
            "promise-integrity", f"node {disk.node} reports {message.last_record_no} records, but stores {durable}"
        )


def _check_handshake(checker: Invariants, handshake: JoinHandshake, disk: SimDisk, peer_disk: SimDisk) -> None:
    _check_progress(checker, handshake, disk, peer_disk)
    metadata = disk.read_metadata()
    if (
        handshake.initial_members not in ((), metadata.initial_members)
        or handshake.is_member > metadata.is_member
        or handshake.boot_number > metadata.boot_number
    ):
        checker.report_rule_breach(
            "promise-integrity", f"node {disk.node} announces a history that is not durable [{handshake!r}]"
        )
    accepted = handshake.accepted_boot
    recorded = {peer.node: extract_process_nonce(peer.boot_id) for peer in metadata.peers}
    if recorded.pop(peer_disk.node, None) == extract_process_nonce(accepted):
        return
    # On a full disk, and for the first peer of an epoch, it is enough that the record precedes the next vote.
    may_defer = disk.has_been_full or (metadata.epoch and not recorded and not disk.read_end_marker().count)
    if not may_defer and accepted in peer_disk.read_metadata().boots:
        checker.report_rule_breach(
            "promise-integrity", f"node {disk.node} accepts node {peer_disk.node} before persisting its boot"
        )


def _check_offer(checker: Invariants, offer: SnapshotOffer, disk: SimDisk, _: SimDisk) -> None:
    if offer.slot > disk.read_end_marker().snapshot:
        checker.report_rule_breach(
            "promise-integrity", f"node {disk.node} offers a snapshot of slot {offer.slot} that is not durable"
        )


DRIVER_CHECKS: Final[dict[type, Callable[[Invariants, Any, SimDisk, SimDisk], None]]] = {
    JoinHandshake: _check_handshake,
    ProgressReport: _check_progress,
    SnapshotOffer: _check_offer,
}
"""The check for each message type. It takes the epoch's checker, the message, and the disks of sender and receiver."""

EXEMPT_DRIVER_MESSAGES: Final = frozenset({
    # Requests and hints, which the receiver may ignore.
    SnapshotRequest, SnapshotUnavailable, Throttle, ForwardedRun, ExpediteDecisions,
    # The receiver verifies the data against the offered digest.
    SnapshotData,
    # These describe the past, which no crash can change. The linearizability check covers their effects.
    ReadIndexReply, ForwardRejected,
})  # fmt: skip
"""The driver's messages that promise nothing about the sender's durable state."""
