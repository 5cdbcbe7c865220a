"""The join protocol, which keeps a node that has lost durable state out of consensus. [rule 53]

A node is in one of three states::

    JOINING   The node is new, or its data directory is a copy. It waits until all peers confirm that it
       │      lacks nothing they have seen from it. New nodes first persist the storage IDs of all initial
       │      members. A node that did so but missed the bootstrap needs only one member's confirmation.
       ▼
    MEMBER    The node exchanges messages with a peer once each has durably recorded the other's incarnation.
       │
       │      A peer has seen more of this node's history than its data directory contains.
       ▼
    FENCED    The node may not participate. This state is persisted and permanent.

Bootstrapping needs all nodes, because nodes that lost their disks also look new and could form a majority. A surviving
node has recorded their old storage IDs and never accepts different ones.

Each start has a random incarnation ID, because log length is not enough to detect a stale copy: after running for a
while, its log is no longer shorter. However, it lacks the original's later incarnations.

An epoch transition is not a restart, so it need not wait for peer records to become durable. Records of the remaining
peers carry over to the new log, and those peers stay accepted. Each epoch still gets its own incarnation ID, so that an
earlier copy cannot enter it a second time undetected. A node with no peer records and no writes need not wait for its
first record either: with that peer alone, it decides nothing without its own vote, and the record is written with the
vote.

A copy needs confirmation from all peers, because those that are up may have been down when the original made its last
promises. Copies are detected by their file ID, so a node that restarts in place need not wait.
"""

from collections.abc import Callable
from enum import Enum
from typing import Any

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState, LinkState
from paxos_twisted.consensus.events import Event, Joined, PeerRefused, Shut, Waiting
from paxos_twisted.consensus.node_metadata import (
    LISTENING,
    LIVES_KEPT,
    Introduction,
    PeerSeen,
    Standing,
    backup_of,
    start_of,
    what_is_missing,
)
from paxos_twisted.replica.interfaces import Network
from paxos_twisted.replica.writes import Writes

REPEAT_MS = 100
"""Interval at which an unanswered join handshake is retransmitted."""

NOTE_MS = 1000
"""Minimum interval between writes that persist the peers' log progress."""

FIRST_PEER_MS = 200
"""Maximum time that a node entering an epoch without peer records defers its first write."""

PATIENCE_MS = 2000
"""Time after which a joining node logs what it is waiting for."""


class Part(Enum):
    """A node's state in the join protocol."""

    ASKING = "asking"
    MEMBER = "member"
    FORGOTTEN = "forgotten"


class Peer:
    """In-memory state of the join handshake with one peer."""

    __slots__ = (
        "accepted",
        "is_linked",
        "is_open",
        "noted",
        "problem",
        "refusal",
        "said",
        "said_ms",
        "told",
        "told_last",
    )

    def __init__(self) -> None:
        self.told: Introduction | None = None
        """The peer's latest handshake, or None if none has arrived since the link was last lost."""
        self.told_last = ("", 0)
        """Process nonce and sequence number of the peer's latest handshake, kept across reconnects."""
        self.accepted = ""
        """The peer's incarnation ID that this node has accepted."""
        self.noted = 0
        """The metadata version that records the accepted incarnation."""
        self.problem = ""
        """The reason the peer is not accepted, or "" if there is none."""
        self.refusal = ""
        """The reason the peer must fence itself, or "" unless the rejection is permanent."""
        self.is_linked = False
        self.is_open = False
        self.said: Introduction | None = None
        self.said_ms = 0


class Participation:
    """Filter between the driver and the network that sends only to accepted peers.

    Args:
        node: This node's ID.
        peers: IDs of the other members.
        storage_id: Random ID of the data directory.
        file_id: File system identity of the database, or "" if unavailable.
        metadata: The node metadata stored in the data directory.
        writes: Queue through which the metadata is persisted.
        network: The underlying transport.
        on_link: Called when a peer becomes available or unavailable to the engine.
        on_event: Receives events for logs and metrics.
        stop: Stops the process if it is fenced after it has participated.
        make_nonce: Returns a random hex string for use in incarnation IDs.
        is_epoch_transition: True if this process wrote `metadata` while switching epochs, False after a restart.
        bootstrap_blocker: Returns the reason a new cluster cannot bootstrap yet, or "" if it can.
    """

    def __init__(
        self,
        *,
        node: NodeId,
        others: tuple[NodeId, ...],
        identity: str,
        place: str,
        standing: Standing,
        writes: Writes,
        network: Network,
        on_link: Callable[[NodeId, LinkState], None],
        on_event: Callable[[Event], None],
        stop: Callable[[str], None],
        word: Callable[[], str],
        goes_on: bool = False,
        obstacle: Callable[[], str] = str,
    ) -> None:
        self.part = Part.FORGOTTEN if standing.forgotten else Part.ASKING
        self.takes_part = False
        """Whether the engine may run."""
        self.standing = standing
        """The latest metadata, which may not be durable yet."""
        self.seen = {peer.node: peer for peer in standing.peers}
        self._node = node
        self.identity = identity
        self.place = place
        self._writes = writes
        self._network = network
        self._on_link = on_link
        self._on_event = on_event
        self._stop = stop
        self._word = word
        self._obstacle = obstacle
        self._goes_on = goes_on
        self.awaits_first_peer = goes_on and bool(others) and not standing.peers
        """Whether to defer the engine's first write, so that the first peer record can be piggybacked on it."""
        self.process = word()
        """Random ID of this process."""
        self._introductions = 0
        self._peers = {other: Peer() for other in others}
        self._reach: dict[tuple[NodeId, ...], tuple[NodeId, ...]] = {}  # Receivers -> the established subset.
        self._are_all_open = not others
        self._durable = standing
        self._version = 0
        self._safe = 0  # Versions up to this one reach the disk before any write that depends on them.
        self._life_version = 0  # The version that adds this process's incarnation.
        self._is_disk_full = False
        self._has_news = False
        self._has_spoken = False
        self._now_ms = self._talked_ms = self._noted_ms = 0
        self._waits_from_ms: int | None = None
        self._complaint = ""
        if not (standing.is_member and self.part is Part.ASKING and (standing.place == place or not place)):
            self._settle()
        elif goes_on:
            self.part, self.takes_part = Part.MEMBER, True
            for seen in standing.peers:
                self._peers[seen.node].accepted = seen.life
        else:
            self._join()

    def go_on(self, standing: Standing) -> Standing:
        """Extend the next epoch's `metadata` so that this node can participate as soon as it is durable.

        Only records of established peers carry over, because a fenced node may rejoin in the new epoch.
        """
        old = self.standing
        standing = msgspec.structs.replace(standing, lives=old.lives, life_no=old.life_no)
        if not standing.is_member:
            return standing
        staying = {node for node, _ in {*old.founders} & {*standing.founders}}
        kept = [self.seen[node] for node in sorted(staying & self._peers.keys()) if self._peers[node].is_open]
        life = f"{start_of(old.lives[-1])}.{self._word()}" if self.takes_part else self._word()
        return msgspec.structs.replace(_with_life(standing, life), peers=tuple(kept))

    # Outbound messages

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Send `message` to the receivers that have completed the join handshake."""
        if not self._are_all_open:
            reach = self._reach.get(receivers)
            if reach is None:
                reach = self._reach[receivers] = tuple(node for node in receivers if self._peers[node].is_open)
            if not reach:
                return
            receivers = reach
        self._network.send(receivers, message)

    def speaks_with(self, node: NodeId) -> bool:
        """Return whether the join handshake with `node` is complete."""
        return self._peers[node].is_open

    @property
    def speaks_with_all(self) -> bool:
        """Whether this node is participating and has completed the handshake with every peer."""
        return self.takes_part and self._are_all_open

    # Inputs

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a state change of the connection to a peer."""
        peer = self._peers[node]
        peer.is_linked = state is LinkState.UP
        peer.said = None
        if state is not LinkState.UP:
            peer.told = None  # The next connection may lead to a different process.
            peer.problem = peer.refusal = ""
        self._settle()
        if state is LinkState.REFUSED and self.takes_part:
            self._on_link(node, state)

    def on_introduction(self, told: Introduction) -> None:
        """Process a peer's join handshake, ignoring duplicates and reordered messages."""
        peer = self._peers[told.sender]
        process, number = peer.told_last
        if told.process == process and told.number <= number:
            return
        peer.told_last = told.process, told.number
        before, peer.told = peer.told, told
        if told.answered not in ("", self.process):  # The peer is replying to an earlier process of this node.
            peer.said = None
            told = msgspec.structs.replace(told, refusal="")
        if self.part is not Part.FORGOTTEN:
            if told.refusal:
                self._forget(f"node {told.sender} says: {told.refusal}")
                return
            self._judge(peer, told)
        is_new = before is None or _gist(before) != _gist(told)
        if told.wants_answer and (is_new or self._now_ms - peer.said_ms >= REPEAT_MS):
            peer.said = None
        self._settle()

    def on_progress(self, node: NodeId, last: int) -> None:
        """Record that a peer's log is durable up to `last_record`."""
        seen, peer = self.seen.get(node), self._peers[node]
        if seen is None or seen.life != peer.accepted or not peer.told_last[0]:
            return  # A handshake that reports less progress may still be in flight.
        if last > seen.progress:
            self.seen[node] = msgspec.structs.replace(seen, progress=last)
            self._has_news = True

    def on_disk(self, state: DiskState) -> None:
        """Handle a change of the disk state.

        On a full disk, pending metadata counts as safe: nothing else can become durable, and queued writes go first
        once there is space.
        """
        self._is_disk_full = state is DiskState.FULL
        if self._is_disk_full:
            self._safe = self._version
            self._settle()

    def leave(self, why: str) -> None:
        """Fence this node because it is not in the current membership."""
        if self.part is not Part.FORGOTTEN:
            self._forget(why)

    def on_tick(self, now_ms: int) -> None:
        """Retransmit handshakes and periodically persist the peers' progress."""
        if not self._now_ms:
            self._noted_ms = now_ms
        self._now_ms = now_ms
        self.awaits_first_peer &= now_ms - self._noted_ms < FIRST_PEER_MS
        if now_ms - self._talked_ms >= REPEAT_MS and not self.speaks_with_all:
            self._talked_ms = now_ms
            self._settle()
            self._complain()
        if self._has_news and now_ms - self._noted_ms >= NOTE_MS:
            self._noted_ms = now_ms
            self._has_news = False
            self._save(self.standing)

    # Diagnostics

    def problem(self) -> str:
        """Return the reason this node is not participating, or "" if it is."""
        if self.part is Part.MEMBER:
            return ""
        if self.part is Part.FORGOTTEN:
            return (
                f"node {self._node} may not take part: {self.standing.forgotten}. To let it in, type: "
                "paxosctl members set"
            )
        for peer in self._peers.values():
            if peer.problem:
                return f"node {self._node} does not serve: {peer.problem}"
        missing = ", ".join(str(node) for node, peer in self._peers.items() if not self._has_answered(peer))
        if self.standing.has_taken_part:
            return (
                f"the data directory of node {self._node} is a copy, or was moved. Whether it is the newest one, all "
                f"others have to say: waiting for {missing}"
            )
        is_complete = not self.standing.founders and all(peer.told for peer in self._peers.values())
        if is_complete and (obstacle := self._obstacle()):
            return obstacle
        if not missing:
            return "a new cluster begins when all its nodes have agreed to that: see what the others say"
        return f"a new cluster begins when all its nodes are there: waiting for {missing}"

    def problems(self) -> list[str]:
        """Return a message for each join problem of this node and its peers."""
        own = self.problem()
        return [*([own] if own else []), *(peer.problem for peer in self._peers.values() if peer.problem)]

    # Protocol rules

    def _judge(self, peer: Peer, told: Introduction) -> None:
        """Accept a peer's handshake, or record the reason for rejecting it."""
        before, peer.problem, peer.refusal = peer.problem, "", ""
        node, standing = told.sender, self.standing
        missing = what_is_missing(self.seen.get(node), told)
        if told.is_forgotten:
            peer.problem = f"node {node} has forgotten what it promised, and may never take part again"
        elif not told.is_member and told.identity != dict(standing.founders).get(node, told.identity):
            peer.problem = (
                f"node {node} comes with another data directory than before: "
                "what it had promised there is lost, so it may not take part under its old id"
            )
            peer.refusal = peer.problem if standing.is_member else ""
        elif not (told.is_member or standing.is_member) and backup_of(told.identity) != backup_of(self.identity):
            peer.problem = f"node {node} begins with another state: restore the same backup at all nodes"
        elif told.founders and not self._began_with(told.founders):
            peer.problem = f"node {node} has begun a cluster of this name with other data directories"
        elif missing and told.answered != self.process:
            peer.accepted = ""  # The handshake may predate this process, so wait for a fresh reply.
        elif missing:
            peer.problem = (
                f"node {node} comes with an older data directory: {missing}, so it may have forgotten promises"
            )
            peer.refusal = peer.problem
        elif not told.takes_part:
            peer.accepted, peer.noted = told.life, 0
        elif self.takes_part:
            self._accept(peer, told)
        if peer.problem and peer.problem != before:
            self._on_event(PeerRefused(node, peer.problem))

    def _began_with(self, founders: tuple[tuple[NodeId, str], ...]) -> bool:
        """Return whether a peer's initial membership is compatible with this node's."""
        return founders == self.standing.founders or (
            not self.standing.founders and (self._node, self.identity) in founders
        )

    def _accept(self, peer: Peer, told: Introduction) -> None:
        """Accept a member's incarnation, and persist it if it is new."""
        seen = self.seen.get(told.sender)
        if seen is None or seen.life != told.life:
            self.seen[told.sender] = PeerSeen(told.sender, told.life_no, told.life, told.progress)
            is_first = self._goes_on and len(self.seen) == 1 and not self._writes.last_no
            self.awaits_first_peer = False
            if is_first or (seen is not None and start_of(seen.life) == start_of(told.life)):
                self._writes.add_to_next(self._with_notes(self.standing))
                self._has_news = True  # Ensures a write even if there is none to piggyback on.
            else:
                peer.noted = self._save(self.standing)
        peer.accepted = told.life
        self.on_progress(told.sender, told.progress)

    def _settle(self) -> None:
        """Advance the join state, update the peer links and send any handshakes that are due."""
        if self.part is Part.ASKING:
            self._ask()
        for node, peer in self._peers.items():
            is_open = self._can_speak and peer.is_linked and self._has_answered(peer) and self._has_accepted(peer)
            if is_open != peer.is_open:
                peer.is_open = is_open
                self._has_spoken = True
                self._reach.clear()
                self._on_link(node, LinkState.UP if is_open else LinkState.LOST)
        self._are_all_open = all(peer.is_open for peer in self._peers.values())
        for node, peer in self._peers.items():
            self._introduce(node, peer)

    def _has_accepted(self, peer: Peer) -> bool:
        """Return whether this node has accepted and safely recorded the peer's current incarnation."""
        told = peer.told
        if told is None or not told.takes_part or peer.problem:
            return False
        return told.life == peer.accepted and peer.noted <= self._safe

    def _has_answered(self, peer: Peer) -> bool:
        """Return whether the peer has accepted this node's current incarnation."""
        return peer.told is not None and start_of(peer.told.accepted) == start_of(self._life)

    @property
    def _can_speak(self) -> bool:
        """Whether this node participates with a durable incarnation. On a full disk, that is the previous one."""
        return self.takes_part and self._life_version <= self._safe and bool(self._durable.lives)

    @property
    def _life(self) -> str:
        """The ID under which peers accept this node: its incarnation ID, or the process nonce until that is durable."""
        return self._durable.lives[-1] if self._can_speak else self.process

    def _ask(self) -> None:
        """Join once all peers have confirmed, or once one member has if this node only missed the bootstrap."""
        standing = self.standing
        told = {node: peer.told for node, peer in self._peers.items() if peer.told is not None and not peer.problem}
        if not standing.founders:
            if len(told) == len(self._peers) and (backup_of(self.identity) or not self._obstacle()):
                founders = {node: one.identity for node, one in told.items()} | {self._node: self.identity}
                founded = msgspec.structs.replace(standing, founders=tuple(sorted(founders.items())), place=self.place)
                self._save(founded)
            return
        vouching = [
            one
            for node, one in told.items()
            if self._has_answered(self._peers[node])
            and one.founders == standing.founders
            and (one.is_member or not standing.is_member)  # A new node cannot vouch for an existing member.
        ]
        is_enough = len(vouching) == len(self._peers) or (
            # If there is a member, all nodes have persisted the same initial membership.
            self._has_promised_nothing() and any(one.is_member for one in vouching)
        )
        if self._durable.founders and is_enough:
            self._join()
            self._on_event(Joined())
            for peer in self._peers.values():
                if peer.told is not None:
                    self._judge(peer, peer.told)

    def _has_promised_nothing(self) -> bool:
        """Return whether this node has never participated and its data directory is not a copy."""
        return not self.standing.is_member and self.place in ("", self.standing.place)

    def _join(self) -> None:
        self.part, self.takes_part = Part.MEMBER, True
        standing = msgspec.structs.replace(self.standing, is_member=True, place=self.place)
        self._life_version = self._save(_with_life(standing, self._word()))

    def _forget(self, why: str) -> None:
        """Persist the fenced state, and stop the process if it has already participated."""
        self.part, self.takes_part = Part.FORGOTTEN, False
        self._save(msgspec.structs.replace(self.standing, forgotten=why))
        self._on_event(Shut(self.problem()))
        self._settle()
        if self._has_spoken:  # Clients may be waiting for replies that will never come.
            if self._is_disk_full:
                self._stop(self.problem())
            else:
                self._writes.once_durable(lambda: self._stop(self.problem()))

    def _save(self, standing: Standing) -> int:
        """Queue a write of the metadata and return its version."""
        self._version += 1
        version = self._version
        self.standing = standing = self._with_notes(standing)
        if self._is_disk_full:
            self._safe = version

        def on_durable() -> None:
            self._durable = standing
            self._safe = max(self._safe, version)
            self._settle()

        self._writes.add(standing)
        self._writes.once_durable(on_durable)
        return version

    def _with_notes(self, standing: Standing) -> Standing:
        return msgspec.structs.replace(standing, peers=tuple(seen for _, seen in sorted(self.seen.items())))

    def _introduce(self, node: NodeId, peer: Peer) -> None:
        """Send a join handshake if its contents have changed or a retransmission is due."""
        durable, told = self._durable, peer.told
        if not peer.is_linked or (self.takes_part and not self._can_speak):
            return
        is_forgotten = self.part is Part.FORGOTTEN
        # The rejection may have been lost, so keep requesting replies.
        has_waited = self.part is Part.ASKING and bool(self._complaint)
        introduction = Introduction(
            sender=self._node,
            identity=self.identity,
            founders=durable.founders,
            is_member=durable.is_member,
            process=self.process,
            number=self._introductions + 1,
            lives=durable.lives,
            life_no=durable.life_no,
            progress=self._writes.durable_record,
            takes_part=self.takes_part,
            accepted=peer.accepted if peer.noted <= self._safe and not peer.problem else "",
            answered="" if told is None else told.process,
            refusal="" if is_forgotten else peer.refusal,
            is_forgotten=is_forgotten,
            wants_answer=has_waited or not (peer.is_open or peer.problem or is_forgotten),
        )
        is_due = introduction.wants_answer and self._now_ms - peer.said_ms >= REPEAT_MS
        if peer.said is None or is_due or _gist(introduction) != _gist(peer.said):
            self._introductions += 1
            peer.said, peer.said_ms = introduction, self._now_ms
            self._network.send((node,), introduction)

    def _complain(self) -> None:
        """Log the reason for a long wait, once per distinct reason."""
        if self.part is not Part.ASKING:
            return
        problem = self.problem()
        if self._waits_from_ms is None or problem == LISTENING:
            self._waits_from_ms = self._now_ms
        if self._now_ms - self._waits_from_ms >= PATIENCE_MS and problem != self._complaint:
            self._complaint = problem
            self._on_event(Waiting(problem))


def _with_life(standing: Standing, life: str) -> Standing:
    return msgspec.structs.replace(standing, lives=(*standing.lives, life)[-LIVES_KEPT:], life_no=standing.life_no + 1)


def _gist(introduction: Introduction) -> Introduction:
    """Return the handshake with its counters zeroed, for comparison."""
    return msgspec.structs.replace(introduction, progress=0, number=0)
