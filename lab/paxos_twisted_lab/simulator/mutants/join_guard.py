"""Mutants that let a node vote after losing durable state. The rules are engine-independent."""

from typing import Any

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.node_metadata import JoinHandshake, NodeMetadata, PeerWatermark, metadata_for_epoch
from paxos_twisted.replica.config import RecoveredState, ReplicaConfig
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.durability import join_guard
from paxos_twisted.replica.durability.join_guard import JoinGuard, PeerJoinState
from paxos_twisted.replica.durability.write_barrier import WriteBarrier
from paxos_twisted.replica.integrity.divergence import DivergenceDetector
from paxos_twisted.replica.integrity.peer_progress import PeerProgress
from paxos_twisted.replica.membership import reconfiguration
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted_lab.simulator.mutation import mutant


@mutant(
    "replaced-disk-admitted",
    "A node that returns with a different or outdated data directory is rejected.",
    60,
    "state loss",
    consequence="The node with the replaced disk is never fenced, so it waits forever.",
    caught_by={"agreement", "liveness", "promise-integrity", "uniqueness"},
)
def _replaced_disk_admitted(patch: Any) -> None:
    """Let peers accept a node that has lost its votes to an empty or outdated disk."""

    def mutated(self: JoinGuard, peer: PeerJoinState, handshake: JoinHandshake) -> None:
        if handshake.is_participating and self.is_participating:
            self._accept(peer, handshake)
        else:
            peer.accepted_boot = handshake.boot_id

    patch(JoinGuard, "_check_peer", mutated)


@mutant(
    "majority-bootstraps",
    "A new cluster bootstraps only when all initial members are present.",
    scenario="two-lost-disks",
    caught_by={"agreement", "promise-integrity", "uniqueness"},
)
def _majority_bootstraps(patch: Any) -> None:
    """Let a majority of nodes with empty disks bootstrap a new cluster without the rest."""

    def mutated(self: JoinGuard) -> None:
        handshakes = [peer.last_received for peer in self._peers.values() if peer.last_received is not None]
        if 2 * len(handshakes) >= len(self._peers):
            self._join()
            for handshake in handshakes:
                self._check_peer(self._peers[handshake.sender], handshake)

    patch(JoinGuard, "_try_join", mutated)


@mutant(
    "bootstrap-before-durable",
    "A new cluster bootstraps only when all nodes have persisted the same initial members.",
    scenario="disk-loss-splits-bootstrap",
    caught_by={"agreement", "promise-integrity", "scenario", "uniqueness"},
)
def _bootstrap_before_durable(patch: Any) -> None:
    """Bootstrap before every node has persisted the initial members' storage IDs."""

    def mutated(self: JoinGuard) -> None:
        handshakes = [peer.last_received for peer in self._peers.values() if peer.last_received is not None]
        if len(handshakes) == len(self._peers):
            initial_members = {handshake.sender: handshake.storage_id for handshake in handshakes} | {
                self._node: self.storage_id
            }
            self.metadata = msgspec.structs.replace(
                self.metadata, initial_members=tuple(sorted(initial_members.items()))
            )
            self._join()
            for handshake in handshakes:
                self._check_peer(self._peers[handshake.sender], handshake)

    patch(JoinGuard, "_try_join", mutated)


@mutant(
    "disk-copy-unverified",
    "A copied data directory participates only after all peers have confirmed it.",
    scenario="stale-copy-without-witness",
    caught_by={"agreement", "promise-integrity", "uniqueness"},
)
def _disk_copy_unverified(patch: Any) -> None:
    """Start from a disk copy, which may lack recent votes, without checking with all peers."""
    init = JoinGuard.__init__

    def mutated(self: JoinGuard, config: ReplicaConfig, recovered: RecoveredState, *args: Any, **kwargs: Any) -> None:
        file_id = recovered.metadata.file_id or recovered.file_id
        init(self, config, msgspec.structs.replace(recovered, file_id=file_id), *args, **kwargs)

    patch(JoinGuard, "__init__", mutated)


@mutant(
    "single-confirmation-admits",
    "One member's confirmation is enough only for a node that has never participated.",
    scenario="stale-copy-without-witness",
    caught_by={"agreement", "promise-integrity", "uniqueness"},
)
def _single_confirmation_admits(patch: Any) -> None:
    """Let a single peer admit an outdated disk copy, even a peer that was offline."""
    patch(JoinGuard, "_has_never_participated", lambda self: True)


@mutant(
    "fence-not-persisted",
    "A fenced node persists the fact that it is fenced.",
    scenario="fencing-survives-restart",
    caught_by={"agreement", "promise-integrity", "uniqueness"},
)
def _fence_not_persisted(patch: Any) -> None:
    """Let a node with an outdated disk copy clear its fence by restarting."""
    save = JoinGuard._save

    def mutated(self: JoinGuard, metadata: NodeMetadata) -> int:
        return save(self, msgspec.structs.replace(metadata, fence_reason=""))

    patch(JoinGuard, "_save", mutated)


@mutant(
    "incarnations-unchecked",
    "A returning peer must have its full boot history, not just enough records.",
    scenario="recent-copy",
    consequence="The outdated copy is admitted and participates, although it has lost its latest votes.",
    caught_by={"agreement", "liveness", "promise-integrity", "uniqueness"},
)
def _boots_unchecked(patch: Any) -> None:
    """Check a returning node's record count but not its boot history."""

    def mutated(watermark: PeerWatermark | None, peer: JoinHandshake) -> str:
        return "" if watermark is None or peer.last_record_no >= watermark.last_record_no else "it has fewer records"

    patch(join_guard, "detect_state_loss", mutated)


@mutant(
    "unconfirmed-peer-heard",
    "A process ignores a peer's messages until they have completed a join handshake.",
    scenario="foreign-disk-gets-late-messages",
    caught_by={"scenario"},
)
def _unconfirmed_peer_heard(patch: Any) -> None:
    """Let the engine receive messages that were meant for the node's previous process."""
    original = Driver.on_message

    def mutated(self: Driver, src: NodeId, message: Any) -> None:
        self.join_guard.confirmed_peers.add(src)
        original(self, src, message)

    patch(Driver, "on_message", mutated)


@mutant(
    "starting-length-unchecked",
    "A returning peer must have had all of its records at every start, not just now.",
    scenario="rollback-outgrown",
    consequence="The rolled-back node is admitted and participates, although it has lost its latest votes.",
    caught_by={"agreement", "liveness", "promise-integrity", "uniqueness"},
)
def _starting_length_unchecked(patch: Any) -> None:
    """Compare only the current length of a returning node's log, which has grown since it lost records."""
    patch(join_guard, "format_boot_id", lambda nonce, last_record_no: nonce)


@mutant(
    "copied-learner-admitted",
    "A copy of a learner's data directory needs confirmation from all peers, because the original may have joined.",
    2,
    scenario="copied-learner",
    caught_by={"agreement", "promise-integrity"},
)
def _copied_learner_admitted(patch: Any) -> None:
    """Treat a copy of a learner's data directory as the original when it becomes a member."""

    def mutated(*args: Any) -> NodeMetadata:
        epoch, members, node, storage_id, previous, _ = args
        return metadata_for_epoch(epoch, members, node, storage_id, previous, previous.file_id)

    patch(reconfiguration, "metadata_for_epoch", mutated)


@mutant(
    "peer-accepted-before-durable",
    "A node accepts a peer only after persisting the peer's boot.",
    caught_by={"promise-integrity"},
)
def _peer_accepted_before_durable(patch: Any) -> None:
    """Accept a peer before its boot is on disk."""
    accept = JoinGuard._accept

    def mutated(self: JoinGuard, peer: PeerJoinState, handshake: JoinHandshake) -> None:
        accept(self, peer, handshake)
        peer.recorded_version = 0

    patch(JoinGuard, "_accept", mutated)


@mutant(
    "progress-before-durable",
    "A node reports only durable records to its peers, which would otherwise fence it after a power loss.",
    caught_by={"promise-integrity"},
)
def _progress_before_durable(patch: Any) -> None:
    """Report records as durable as soon as they are submitted."""
    submit = WriteBarrier.submit

    def mutated(self: WriteBarrier, *args: Any) -> None:
        submit(self, *args)
        self.durable_record_no = self._last_record

    patch(WriteBarrier, "submit", mutated)


@mutant(
    "outvoted-node-serves",
    "A node whose state differs from that of a majority is fenced.",
    scenario="wrong-state",
    consequence="The node keeps returning wrong results.",
    caught_by={"liveness"},
)
def _outvoted_node_serves(patch: Any) -> None:
    """Keep serving although a majority reports a different state hash."""
    patch(DivergenceDetector, "is_outvoted", property(lambda self: False))


@mutant(
    "any-mismatch-fences",
    "Only a majority can show that a node's state is wrong.",
    scenario="wrong-state",
    consequence="One wrong node stops the correct ones.",
    caught_by={"state-equality"},
)
def _any_mismatch_fences(patch: Any) -> None:
    """Stop as soon as one peer reports a different state hash."""
    patch(DivergenceDetector, "is_outvoted", property(lambda self: True))


@mutant(
    "outvoted-node-silent",
    "An outvoted node sends its digest to its peers before it stops.",
    scenario="wrong-state-reported",
    consequence="No running node knows of the mismatch, so none raises the alert.",
    caught_by={"scenario"},
)
def _outvoted_node_silent(patch: Any) -> None:
    """Stop without sending the mismatched state hash to the peers."""
    send_report = PeerProgress.send_report

    def mutated(self: PeerProgress, last_record: int) -> None:
        if not self._hasher.is_outvoted:
            send_report(self, last_record)

    patch(PeerProgress, "send_report", mutated)


@mutant(
    "foreign-incarnation-trusted",
    "A node that has never had a leader says so to new clients, even while it is paused.",
    scenario="foreign-disk-readmitted",
    consequence="A client adopts another cluster's incarnation, and then refuses all nodes as outdated.",
    caught_by={"liveness"},
)
def _foreign_incarnation_trusted(patch: Any) -> None:
    """Tell new clients that the node has had a leader, even if it has not."""
    init = ClientPort.__init__

    def mutated(self: ClientPort, *args: Any, **kwargs: Any) -> None:
        init(self, *args, **kwargs)
        self._has_seen_leader = True

    patch(ClientPort, "__init__", mutated)
