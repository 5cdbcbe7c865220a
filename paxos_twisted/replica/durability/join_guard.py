"""The join protocol, which keeps a node that has lost durable state out of consensus [rule 53].

Paxos assumes that a node never forgets a promise or a vote. Suppose that nodes 1 and 2 of three decide a write while
node 3 is cut off, and that node 2 then returns with an empty disk or an old copy of its data directory. Nodes 2 and 3
form a quorum that knows nothing of the write, and can decide another command in its slot. Node 2 cannot notice what it
has lost, so its peers keep a record of its history and check it whenever they connect.

A node is in one of three states::

    JOINING   The node is new, or its data directory is a copy. It waits until all peers confirm that it
       │      lacks nothing they have seen from it. New nodes first persist the storage IDs of all initial
       │      members. A node that did so but missed the bootstrap needs only one member's confirmation.
       ▼
    MEMBER    The node exchanges messages with a peer once each has durably recorded the other's boot.
       │
       │      A peer has seen more of this node's history than its data directory contains.
       ▼
    FENCED    The node may not participate. This state is persisted and permanent.

Bootstrapping needs all nodes, because nodes that lost their disks also look new and could form a majority. A surviving
node has recorded their old storage IDs and never accepts different ones.

Each start has a random boot ID, because log length is not enough to detect a stale copy: after running for a
while, its log is no longer shorter. However, it lacks the original's later boots. The ID also records the length
of the log at that start, which reveals records that were lost within the previous boot.

An epoch transition is not a restart, so it need not wait for peer records to become durable. Records of the remaining
peers carry over to the new log, and those peers stay accepted. Each epoch still gets its own boot ID, so that an
earlier copy cannot enter it a second time undetected. A node with no peer records and no writes need not wait for its
first record either: with that peer alone, it decides nothing without its own vote, and the record is written with the
vote.

A copy needs confirmation from all peers, because those that are up may have been down when the original made its last
promises. Copies are detected by their file ID or a new address, so a node that restarts in place need not wait.
"""

from collections.abc import Callable
from enum import Enum
from typing import Any

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState, LinkState
from paxos_twisted.consensus.events import Joined, JoinPending, NodeFenced, PeerRejected
from paxos_twisted.consensus.node_metadata import (
    BOOT_HISTORY_MAX,
    BOOTSTRAP_WAIT_REASON,
    JoinHandshake,
    NodeMetadata,
    PeerWatermark,
    detect_state_loss,
    extract_backup_digest,
    extract_process_nonce,
    format_boot_id,
)
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.replica.config import RecoveredState, ReplicaConfig
from paxos_twisted.replica.durability.write_barrier import WriteBarrier
from paxos_twisted.replica.interfaces import DriverHost, Network

RETRANSMIT_INTERVAL_MS = 100
"""Interval at which an unanswered join handshake is retransmitted."""

PROGRESS_SAVE_INTERVAL_MS = 1000
"""Minimum interval between writes that persist the peers' log progress."""

FIRST_PEER_TIMEOUT_MS = 200
"""Maximum time that a node entering an epoch without peer records defers its first write."""

WAIT_WARNING_DELAY_MS = 2000
"""Time after which a joining node logs what it is waiting for."""


class JoinState(Enum):
    """A node's state in the join protocol."""

    JOINING = "joining"
    MEMBER = "member"
    FENCED = "fenced"


class PeerJoinState:
    """In-memory state of the join handshake with one peer."""

    __slots__ = (
        "accepted_boot",
        "fence_reason",
        "is_connected",
        "is_established",
        "last_received",
        "last_received_id",
        "last_sent",
        "last_sent_ms",
        "problem",
        "recorded_version",
    )

    def __init__(self) -> None:
        self.last_received: JoinHandshake | None = None
        """The peer's latest handshake, or None if none has arrived since the link was last lost."""
        self.last_received_id = ("", 0)
        """Process nonce and sequence number of the peer's latest handshake, kept across reconnects."""
        self.accepted_boot = ""
        """The peer's boot ID that this node has accepted."""
        self.recorded_version = 0
        """The metadata version that records the accepted boot."""
        self.problem = ""
        """The reason the peer is not accepted, or "" if there is none."""
        self.fence_reason = ""
        """The reason the peer must fence itself, or "" unless the rejection is permanent."""
        self.is_connected = False
        self.is_established = False
        self.last_sent: JoinHandshake | None = None
        self.last_sent_ms = 0


class JoinGuard:
    """Filter between the engine and the network that exposes only accepted peers [rule 37].

    Args:
        config: Identifies this node and its peers.
        recovered: The identity and metadata of the data directory, and the engine to notify of available peers.
        writes: Queue through which the metadata is persisted.
        network: The underlying transport.
        host: Receives events, and stops the process if it is fenced after it has participated.
        make_nonce: Returns a random hex string for use in boot IDs.
        bootstrap_blocker: Returns the reason a new cluster cannot bootstrap yet, or "" if it can.
        on_joined: Receives the cluster incarnation just before the node starts to participate.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        recovered: RecoveredState,
        writes: WriteBarrier,
        *,
        network: Network,
        host: DriverHost,
        make_nonce: Callable[[], str],
        bootstrap_blocker: Callable[[], str] = lambda: "",
        on_joined: Callable[[str], None] = lambda incarnation: None,
    ) -> None:
        peers = config.peers
        metadata = recovered.metadata
        file_id = recovered.file_id
        is_epoch_transition = recovered.is_epoch_transition
        self.state = JoinState.FENCED if metadata.fence_reason else JoinState.JOINING
        self.is_participating = False
        """Whether the engine may run."""
        self.metadata = metadata
        """The latest metadata, which may not be durable yet."""
        self.latest_members: tuple[MemberInfo, ...] = metadata.members
        """The members of the newest epoch that this node has heard of. Only the advice to a fenced node uses them."""
        self.peer_records = {peer.node: peer for peer in metadata.peers}
        self._node = config.node
        self.storage_id = recovered.storage_id
        self.file_id = file_id
        self._writes = writes
        self._network = network
        self._engine = recovered.engine
        self._on_event = host.on_event
        self._stop = host.stop
        self._make_nonce = make_nonce
        self._bootstrap_blocker = bootstrap_blocker
        self._on_joined = on_joined
        self._is_epoch_transition = is_epoch_transition
        self.awaits_first_peer = is_epoch_transition and bool(peers) and not metadata.peers
        """Whether to defer the engine's first write, so that the first peer record can be piggybacked on it."""
        self.process_nonce = make_nonce()
        """Random ID of this process."""
        self._handshakes_sent = 0
        self._peers = {peer_id: PeerJoinState() for peer_id in peers}
        self.confirmed_peers: set[NodeId] = set()
        """The peers that have completed a handshake with this process. Other peers' messages are meant for an earlier
        process, which may have had another data directory."""
        self._receiver_cache: dict[tuple[NodeId, ...], tuple[NodeId, ...]] = {}  # Receivers -> the established subset.
        self._all_established = not peers
        self._durable_metadata = metadata
        self._metadata_version = 0
        self._safe_version = 0  # Versions up to this one reach the disk before any write that depends on them.
        self._boot_version = 0  # The version that adds this process's boot.
        self._is_disk_full = False
        self._has_unsaved_progress = False
        self._now_ms = 0
        self._last_retransmit_ms = 0
        self._last_save_ms = 0
        self._waiting_since_ms: int | None = None
        self._logged_problem = ""
        if not (
            metadata.is_member and self.state is JoinState.JOINING and (metadata.file_id == file_id or not file_id)
        ):
            # A member also waits here if its file ID has changed. Its data directory is then a copy, and the original
            # may have voted since the copy was made. Joining at once would let the copy form a quorum with a peer that
            # never saw those votes.
            self._advance()
        elif is_epoch_transition:
            self.state = JoinState.MEMBER
            self.is_participating = True
            on_joined(metadata.cluster_incarnation)  # The state may have been rebuilt for this epoch.
            for record in metadata.peers:
                self._peers[record.node].accepted_boot = record.boot_id
        else:
            self._join()

    def prepare_next_epoch(self, metadata: NodeMetadata) -> NodeMetadata:
        """Extend the next epoch's `metadata` so that this node can participate as soon as it is durable.

        Only records of established peers carry over, because a fenced node may rejoin in the new epoch.
        """
        old = self.metadata
        metadata = msgspec.structs.replace(metadata, boots=old.boots, boot_number=old.boot_number)
        if not metadata.is_member:
            return metadata
        remaining = {node for node, _ in {*old.initial_members} & {*metadata.initial_members}}
        peer_records = [
            self.peer_records[node]
            for node in sorted(remaining & self._peers.keys())
            if self._peers[node].is_established
        ]
        boot = (
            f"{extract_process_nonce(old.boots[-1])}.{self._make_nonce()}"
            if self.is_participating
            else self._make_nonce()
        )
        return msgspec.structs.replace(_append_boot(metadata, boot), peers=tuple(peer_records))

    # Outbound messages

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Send `message` to the receivers that have completed the join handshake."""
        # An open connection is not enough, because the peer may have lost its disk. It would answer a Prepare with a
        # promise that omits its earlier votes, and this node could then overwrite a decided value.
        if not self._all_established:
            established = self._receiver_cache.get(receivers)
            if established is None:
                established = tuple(node for node in receivers if self._peers[node].is_established)
                self._receiver_cache[receivers] = established
            if not established:
                return
            receivers = established
        self._network.send(receivers, message)

    def is_established(self, node: NodeId) -> bool:
        """Return whether the join handshake with `node` is complete."""
        return self._peers[node].is_established

    @property
    def is_fully_connected(self) -> bool:
        """Whether this node is participating and has completed the handshake with every peer."""
        return self.is_participating and self._all_established

    # Inputs

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a state change of the connection to a peer."""
        peer = self._peers[node]
        peer.is_connected = state is LinkState.UP
        peer.last_sent = None
        if state is not LinkState.UP:
            peer.last_received = None  # The next connection may lead to a different process.
            peer.problem = ""
            peer.fence_reason = ""
        self._advance()
        if state is LinkState.REFUSED and self.is_participating:
            self._engine.on_link(node, state)

    def on_handshake(self, handshake: JoinHandshake) -> None:
        """Process a peer's join handshake, ignoring duplicates and reordered messages."""
        peer = self._peers[handshake.sender]
        process_nonce, seq = peer.last_received_id
        # A delayed handshake can show an older history than this node has recorded since. It would look like a loss of
        # state, and a healthy peer would be fenced.
        if handshake.process_nonce == process_nonce and handshake.seq <= seq:
            return
        peer.last_received_id = handshake.process_nonce, handshake.seq
        previous, peer.last_received = peer.last_received, handshake
        if handshake.recipient_nonce not in ("", self.process_nonce):
            # The peer is replying to an earlier process of this node. Suppose that an operator started that process on
            # the wrong data directory, and this one on the right directory. Obeying the late rejection would fence the
            # right directory permanently.
            peer.last_sent = None
            handshake = msgspec.structs.replace(handshake, rejection_reason="")
        if self.state is not JoinState.FENCED:
            if handshake.rejection_reason:
                self._fence(f"node {handshake.sender} reports: {handshake.rejection_reason}")
                return
            self._check_peer(peer, handshake)
        is_new = previous is None or _strip_counters(previous) != _strip_counters(handshake)
        if handshake.wants_reply and (is_new or self._now_ms - peer.last_sent_ms >= RETRANSMIT_INTERVAL_MS):
            peer.last_sent = None
        self._advance()

    def on_progress(self, node: NodeId, last_record: int) -> None:
        """Record that a peer's log is durable up to `last_record`."""
        record = self.peer_records.get(node)
        peer = self._peers[node]
        if record is None or record.boot_id != peer.accepted_boot or not peer.last_received_id[0]:
            # A handshake that reports less progress may still be in flight. If the record were raised now, that
            # handshake would look like a loss of records, and a healthy peer would be fenced.
            return
        if last_record > record.last_record_no:
            self.peer_records[node] = msgspec.structs.replace(record, last_record_no=last_record)
            self._has_unsaved_progress = True

    def on_disk(self, state: DiskState) -> None:
        """Handle a change of the disk state.

        On a full disk, pending metadata counts as safe: nothing else can become durable, and queued writes go first
        once there is space.
        """
        self._is_disk_full = state is DiskState.FULL
        if self._is_disk_full:
            self._safe_version = self._metadata_version
            self._advance()

    def leave(self, reason: str, *, is_diverged: bool = False) -> None:
        """Fence this node because it is not in the current membership, or because its state is wrong."""
        if self.state is not JoinState.FENCED:
            self._fence(reason, is_diverged=is_diverged)

    def on_tick(self, now_ms: int) -> None:
        """Retransmit handshakes and periodically persist the peers' progress."""
        if not self._now_ms:
            self._last_save_ms = now_ms
        self._now_ms = now_ms
        self.awaits_first_peer &= now_ms - self._last_save_ms < FIRST_PEER_TIMEOUT_MS
        if now_ms - self._last_retransmit_ms >= RETRANSMIT_INTERVAL_MS and not self.is_fully_connected:
            self._last_retransmit_ms = now_ms
            self._advance()
            self._log_wait_reason()
        is_save_due = self._has_unsaved_progress and now_ms - self._last_save_ms >= PROGRESS_SAVE_INTERVAL_MS
        if is_save_due and self.metadata is self._durable_metadata:  # Writes must not pile up on a full disk.
            self._last_save_ms = now_ms
            self._has_unsaved_progress = False
            self._save(self.metadata)

    # Diagnostics

    def describe_problem(self) -> str:
        """Return the reason this node is not participating, or "" if it is."""
        if self.state is JoinState.MEMBER:
            return ""
        if self.state is JoinState.FENCED:
            return f"node {self._node} is fenced: {self.metadata.fence_reason}. {self._advise_fenced()}"
        for peer in self._peers.values():
            if peer.problem:
                return f"node {self._node} cannot join: {peer.problem}"
        pending_nodes = ", ".join(str(node) for node, peer in self._peers.items() if not self._is_accepted_by(peer))
        if self.metadata.has_participated:
            return (
                f"node {self._node} has a new address or its data directory was copied, and all peers must confirm "
                f"that it is current: waiting for {pending_nodes}"
            )
        is_ready_to_bootstrap = not self.metadata.initial_members and all(
            peer.last_received for peer in self._peers.values()
        )
        if is_ready_to_bootstrap and (blocker := self._bootstrap_blocker()):
            return blocker
        if not pending_nodes:
            return "bootstrap requires agreement from all nodes; check the status of the other nodes"
        return f"bootstrap requires all nodes: waiting for {pending_nodes}"

    def _advise_fenced(self) -> str:
        """Return what the operator of this fenced node should do.

        A former member must not suggest `paxosctl member apply`. Its host still has the old configuration file, with
        which that command would evict the node's successor. A node that has never joined is itself the successor.
        """
        address = self.metadata.address
        if self.metadata.has_joined and address and self.latest_members:
            member = next((member for member in self.latest_members if member.node == self._node), None)
            if member is None:
                return (
                    f"It has been removed or replaced, so switch off the node at {address}. If you want it back, see "
                    "`paxosctl guide operations change-the-membership`"
                )
            if member.storage_id != self.storage_id and member.address != address:
                return f"The node at {member.address} has replaced it, so switch off the node at {address}"
        return "To readmit it, run: paxosctl member apply"

    def list_problems(self) -> list[str]:
        """Return a message for each join problem of this node and its peers."""
        local_problem = self.describe_problem()
        return [
            *([local_problem] if local_problem else []),
            *(peer.problem for peer in self._peers.values() if peer.problem),
        ]

    # Protocol rules

    def _check_peer(self, peer: PeerJoinState, handshake: JoinHandshake) -> None:
        """Accept a peer's handshake, or record the reason for rejecting it."""
        previous = peer.problem
        peer.problem = ""
        peer.fence_reason = ""
        node = handshake.sender
        metadata = self.metadata
        lost_state = detect_state_loss(self.peer_records.get(node), handshake)
        if handshake.is_fenced:
            peer.problem = f"node {node} is fenced; its status gives the reason"
        elif not handshake.is_member and handshake.storage_id != dict(metadata.initial_members).get(
            node, handshake.storage_id
        ):
            # The peer's disk was replaced. If it were accepted under its old ID, it would report no vote for the slots
            # that it helped to decide.
            peer.problem = (
                f"node {node} has a different data directory than before; its promises are lost, so it "
                "cannot participate under its old ID"
            )
            peer.fence_reason = peer.problem if metadata.is_member else ""
        elif not (handshake.is_member or metadata.is_member) and extract_backup_digest(
            handshake.storage_id
        ) != extract_backup_digest(self.storage_id):
            # The nodes would agree on every command, but apply them to different states and return different results.
            peer.problem = f"node {node} has a different initial state; restore the same backup on all nodes"
        elif handshake.initial_members and not self._matches_initial_members(handshake.initial_members):
            # The peer belongs to another history, in which the same slots hold other commands. Its votes and decisions
            # would be mixed into this cluster's log.
            peer.problem = f"node {node} bootstrapped a cluster with the same name but different data directories"
        elif lost_state and handshake.recipient_nonce != self.process_nonce:
            # The handshake may predate this process, and so be older than the record that it seems to contradict.
            # Rejecting it could fence a peer that has lost nothing, so wait for a reply to this process.
            peer.accepted_boot = ""
        elif lost_state:
            # The peer has been rolled back, as by a restored disk image. Refusing it here is not enough, because it
            # could still form a quorum with a node that has not seen its lost votes. It must fence itself.
            peer.problem = f"node {node} has a stale data directory: {lost_state}, so it may have lost promises"
            peer.fence_reason = peer.problem
        elif not handshake.is_participating:
            peer.accepted_boot = handshake.boot_id
            peer.recorded_version = 0
        elif self.is_participating:
            self._accept(peer, handshake)
        if peer.problem and peer.problem != previous:
            self._on_event(PeerRejected(node, peer.problem))

    def _matches_initial_members(self, initial_members: tuple[tuple[NodeId, str], ...]) -> bool:
        """Return whether a peer's initial membership is compatible with this node's."""
        return initial_members == self.metadata.initial_members or (
            not self.metadata.initial_members and (self._node, self.storage_id) in initial_members
        )

    def _accept(self, peer: PeerJoinState, handshake: JoinHandshake) -> None:
        """Accept a member's boot, and persist it if it is new."""
        record = self.peer_records.get(handshake.sender)
        if record is None or record.boot_id != handshake.boot_id:
            self.peer_records[handshake.sender] = PeerWatermark(
                handshake.sender, handshake.boot_number, handshake.boot_id, handshake.last_record_no
            )
            is_first_record = (
                self._is_epoch_transition and len(self.peer_records) == 1 and not self._writes.last_write_no
            )
            self.awaits_first_peer = False
            if is_first_record or (
                record is not None and extract_process_nonce(record.boot_id) == extract_process_nonce(handshake.boot_id)
            ):
                self._writes.piggyback(self._with_peer_records(self.metadata))
                self._has_unsaved_progress = True  # Ensures a write even if there is none to piggyback on.
            else:
                # The peer is not established until this write is durable. Otherwise, this node could count the peer's
                # votes, lose the record in a power failure, and then accept a copy of the peer's data directory from
                # before this boot, which lacks those votes.
                peer.recorded_version = self._save(self.metadata)
        peer.accepted_boot = handshake.boot_id
        self.on_progress(handshake.sender, handshake.last_record_no)

    def _advance(self) -> None:
        """Advance the join state, update the peer links and send any handshakes that are due."""
        if self.state is JoinState.JOINING:
            self._try_join()
        for node, peer in self._peers.items():
            is_established = (
                self._can_send and peer.is_connected and self._is_accepted_by(peer) and self._has_accepted(peer)
            )
            if is_established != peer.is_established:
                peer.is_established = is_established
                self.confirmed_peers.add(node)
                self._receiver_cache.clear()
                self._engine.on_link(node, LinkState.UP if is_established else LinkState.LOST)
                if is_established and self.metadata.epoch and self._now_ms:
                    self._engine.on_tick(self._now_ms)  # Clients may be waiting for the epoch's first election.
        self._all_established = all(peer.is_established for peer in self._peers.values())
        for node, peer in self._peers.items():
            self._send_handshake(node, peer)

    def _has_accepted(self, peer: PeerJoinState) -> bool:
        """Return whether this node has accepted and safely recorded the peer's current boot."""
        handshake = peer.last_received
        if handshake is None or not handshake.is_participating or peer.problem:
            return False
        return handshake.boot_id == peer.accepted_boot and peer.recorded_version <= self._safe_version

    def _is_accepted_by(self, peer: PeerJoinState) -> bool:
        """Return whether the peer has accepted this node's current boot."""
        return peer.last_received is not None and extract_process_nonce(
            peer.last_received.accepted_boot
        ) == extract_process_nonce(self._boot)

    @property
    def _can_send(self) -> bool:
        """Whether this node participates with a durable boot.

        While a full disk keeps the new boot from being written, the node uses its previous boot.
        """
        return self.is_participating and self._boot_version <= self._safe_version and bool(self._durable_metadata.boots)

    @property
    def _boot(self) -> str:
        """The ID under which peers accept this node: its boot ID once durable, and otherwise its nonce."""
        return self._durable_metadata.boots[-1] if self._can_send else self.process_nonce

    def _try_join(self) -> None:
        """Join once all peers have confirmed, or once one member has if this node only missed the bootstrap."""
        metadata = self.metadata
        handshakes = {
            node: peer.last_received
            for node, peer in self._peers.items()
            if peer.last_received is not None and not peer.problem
        }
        if not metadata.initial_members:
            # A majority is not enough. Suppose that nodes 1 and 2 lose their disks while node 3 is down. They look like
            # new nodes, and would start an empty cluster that reuses the slots of the acknowledged writes.
            if len(handshakes) == len(self._peers) and (
                extract_backup_digest(self.storage_id) or not self._bootstrap_blocker()
            ):
                initial_members = {node: handshake.storage_id for node, handshake in handshakes.items()} | {
                    self._node: self.storage_id
                }
                updated = msgspec.structs.replace(
                    metadata, initial_members=tuple(sorted(initial_members.items())), file_id=self.file_id
                )
                self._save(updated)
            return
        # A confirmation must name the same initial members. Suppose that node 2 loses its disk during the bootstrap, so
        # that node 1 lists the old disk and node 3 the new one. If each went ahead with its own list, node 1 could
        # decide a slot with the old disk, and node 3 could decide it again with the new one. A new node cannot vouch
        # for an existing member, because it has no record of that member's history and would accept any copy.
        confirmations = [
            handshake
            for node, handshake in handshakes.items()
            if self._is_accepted_by(self._peers[node])
            and handshake.initial_members == metadata.initial_members
            and (handshake.is_member or not metadata.is_member)
        ]
        # A copy needs every peer. Suppose that its original decided a write with node 1 while node 3 was cut off.
        # Node 3 sees nothing wrong with the copy, and if its confirmation were enough, the two would form a quorum
        # without that write. Only node 1 can tell. A node that has never participated has no votes to lose.
        is_confirmed = len(confirmations) == len(self._peers) or (
            # If there is a member, all nodes have persisted the same initial membership.
            self._has_never_participated() and any(handshake.is_member for handshake in confirmations)
        )
        # The list must be durable, or a power failure would let this node bootstrap again with different disks.
        if self._durable_metadata.initial_members and is_confirmed:
            self._join()
            self._on_event(Joined())
            for peer in self._peers.values():
                if peer.last_received is not None:
                    self._check_peer(peer, peer.last_received)

    def _has_never_participated(self) -> bool:
        """Return whether this node has never participated and its data directory is not a copy."""
        return not self.metadata.is_member and self.file_id in ("", self.metadata.file_id)

    def _join(self) -> None:
        self.state = JoinState.MEMBER
        self.is_participating = True
        metadata = msgspec.structs.replace(self.metadata, is_member=True, file_id=self.file_id)
        self._on_joined(metadata.cluster_incarnation)
        # Suppose that the disk is rolled back in place, and that this node then writes enough new records to regain its
        # old length before it reaches a peer. Only the length at this start still shows that votes were lost.
        boot = format_boot_id(self._make_nonce(), self._writes.durable_record_no)
        self._boot_version = self._save(_append_boot(metadata, boot))

    def _fence(self, reason: str, *, is_diverged: bool = False) -> None:
        """Persist the fenced state, and stop the process if it has already participated."""
        self.state = JoinState.FENCED
        self.is_participating = False
        # The peer that detected the loss may be the only one that can. If a restart cleared the fence while that peer
        # is down, this node would form a quorum with a peer that has not seen its lost votes.
        self._save(msgspec.structs.replace(self.metadata, fence_reason=reason, is_diverged=is_diverged))
        self._on_event(NodeFenced(self.describe_problem()))
        self._advance()
        if self.confirmed_peers:  # Clients may be waiting for replies that will never come.
            if self._is_disk_full:
                self._stop(self.describe_problem())
            else:
                self._writes.call_when_durable(lambda: self._stop(self.describe_problem()))

    def _save(self, metadata: NodeMetadata) -> int:
        """Queue a write of the metadata and return its version."""
        self._metadata_version += 1
        version = self._metadata_version
        metadata = self._with_peer_records(metadata)
        self.metadata = metadata
        if self._is_disk_full:
            self._safe_version = version

        def on_durable() -> None:
            self._durable_metadata = metadata
            self._safe_version = max(self._safe_version, version)
            self._advance()

        self._writes.add(metadata)
        self._writes.call_when_durable(on_durable)
        return version

    def _with_peer_records(self, metadata: NodeMetadata) -> NodeMetadata:
        return msgspec.structs.replace(metadata, peers=tuple(record for _, record in sorted(self.peer_records.items())))

    def _send_handshake(self, node: NodeId, peer: PeerJoinState) -> None:
        """Send a join handshake if its contents have changed or a retransmission is due."""
        durable = self._durable_metadata
        handshake = peer.last_received
        if not peer.is_connected or (self.is_participating and not self._can_send):
            return
        is_fenced = self.state is JoinState.FENCED
        # After a long wait, keep requesting replies in case a peer's rejection of this node was lost.
        is_join_overdue = self.state is JoinState.JOINING and bool(self._logged_problem)
        # The handshake reports only durable history, because the peer will hold this node to it. If it included a
        # record or a boot that a power failure then erased, the peer would fence this node for losing it.
        message = JoinHandshake(
            sender=self._node,
            storage_id=self.storage_id,
            initial_members=durable.initial_members,
            is_member=durable.is_member,
            process_nonce=self.process_nonce,
            seq=self._handshakes_sent + 1,
            boots=durable.boots,
            boot_number=durable.boot_number,
            last_record_no=self._writes.durable_record_no,
            is_participating=self.is_participating,
            accepted_boot=peer.accepted_boot
            if peer.recorded_version <= self._safe_version and not peer.problem
            else "",
            recipient_nonce="" if handshake is None else handshake.process_nonce,
            rejection_reason="" if is_fenced else peer.fence_reason,
            is_fenced=is_fenced,
            wants_reply=is_join_overdue or not (peer.is_established or peer.problem or is_fenced),
        )
        is_due = message.wants_reply and self._now_ms - peer.last_sent_ms >= RETRANSMIT_INTERVAL_MS
        if peer.last_sent is None or is_due or _strip_counters(message) != _strip_counters(peer.last_sent):
            self._handshakes_sent += 1
            peer.last_sent = message
            peer.last_sent_ms = self._now_ms
            self._network.send((node,), message)

    def _log_wait_reason(self) -> None:
        """Log the reason for a long wait, once per distinct reason."""
        if self.state is not JoinState.JOINING:
            return
        problem = self.describe_problem()
        if self._waiting_since_ms is None or problem == BOOTSTRAP_WAIT_REASON:
            self._waiting_since_ms = self._now_ms
        if self._now_ms - self._waiting_since_ms >= WAIT_WARNING_DELAY_MS and problem != self._logged_problem:
            self._logged_problem = problem
            self._on_event(JoinPending(problem))


def _append_boot(metadata: NodeMetadata, boot: str) -> NodeMetadata:
    return msgspec.structs.replace(
        metadata,
        boots=(*metadata.boots, boot)[-BOOT_HISTORY_MAX:],
        boot_number=metadata.boot_number + 1,
    )


def _strip_counters(message: JoinHandshake) -> JoinHandshake:
    """Return the handshake with its counters zeroed, for comparison."""
    return msgspec.structs.replace(message, last_record_no=0, seq=0)
