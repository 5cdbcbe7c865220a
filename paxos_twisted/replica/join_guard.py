"""Whether this node may take part, and with whom: a node that has forgotten promises never does. [rule 53]

    ASKING     new, or its data directory is a copy: it waits until all others have said that they know of nothing that
      │        it lacks. New nodes also note down all their data directories first: with these the cluster begins. Who
      │        has done that and then missed the beginning needs only one member's word.
      ▼
    MEMBER     speaks with each peer once both have accepted each other's start, and noted it down durably
      │        somebody remembers more of this node than it does itself
      ▼
    FORGOTTEN  for ever: it stands in the data directory

Why a first start needs everybody's note: nodes that have lost their disks are new as well, and could be a majority. The
one that still has everything has noted down their old data directories, and never notes others.

Why each start has a random word: an older copy that was started and has written for a while is not shorter any more.
But it does not remember the starts of the original.

Why nobody waits for notes when an epoch begins: that is no start. The notes of peers that stay go with the node into
the next log, and they stay accepted. It still gives each epoch a life, so that a copy from before cannot get there a
second time unnoticed. A node that brings no notes, and has written nothing yet, does not wait for its first one either:
with that peer alone it decides nothing without a vote of its own, and the note is written with the vote.

Why a copy needs everybody's word: whoever is up may have been away when the original made its last promises. That it is
a copy shows by the file itself, so no node that restarts where it was has to wait for anybody.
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
"""An introduction may be lost: it is repeated until it is answered."""

NOTE_MS = 1000
"""How far the peers are is noted down this often, if they have moved."""

FIRST_PEER_MS = 200
"""A node that begins an epoch without notes waits so long for a peer before it writes anything."""

PATIENCE_MS = 2000
"""Waiting for others is worth a line in the log after this long."""


class Part(Enum):
    """What this node is in its cluster."""

    ASKING = "asking"
    MEMBER = "member"
    FORGOTTEN = "forgotten"


class Peer:
    """What this process knows of another node."""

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
        """Its newest introduction since the link to it was lost."""
        self.told_last = ("", 0)
        """Process and number of the newest one of all."""
        self.accepted = ""
        """Its life that was accepted here …"""
        self.noted = 0
        """… and the version of the standing that says so."""
        self.problem = ""
        """Why it is not accepted …"""
        self.refusal = ""
        """… if that is for good."""
        self.is_linked = False
        self.is_open = False
        self.said: Introduction | None = None
        self.said_ms = 0


class Participation:
    """Stands between a driver and the network: what the driver sends reaches only peers that have been accepted.

    Args:
        others: the other members.
        identity: random name of the data directory.
        place: which file it is; empty: the system cannot tell.
        standing: what the data directory says.
        on_link: is told when a peer can be spoken with, and when no more.
        on_event: is told of past facts.
        stop: ends the process, which has taken part and must not have.
        word: makes random words.
        goes_on: this very process has made `standing` with `go_on`, and written it.
        obstacle: says why no cluster may begin now, although all its nodes are new; empty: it may.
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
        """The engine may run."""
        self.standing = standing
        """As it is, or will be as soon as the disk has it."""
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
        """The engine's first write should wait, so that the first note can go with it."""
        self.process = word()
        """A random word for this process."""
        self._introductions = 0
        self._peers = {other: Peer() for other in others}
        self._reach: dict[tuple[NodeId, ...], tuple[NodeId, ...]] = {}  # receivers -> those that may be spoken with
        self._are_all_open = not others
        self._durable = standing
        self._version = 0  # of `standing`
        self._safe = 0  # up to this version nothing can come of it that the disk does not know
        self._life_version = 0  # that has this process's own life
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
        """What the log of the next epoch begins with, if this node is `standing` there: so it can speak as soon as that
        is written. Whoever is shut out now may begin anew there, so only notes of peers that take part are kept."""
        old = self.standing
        standing = msgspec.structs.replace(standing, lives=old.lives, life_no=old.life_no)
        if not standing.is_member:
            return standing
        staying = {node for node, _ in {*old.founders} & {*standing.founders}}
        kept = [self.seen[node] for node in sorted(staying & self._peers.keys()) if self._peers[node].is_open]
        life = f"{start_of(old.lives[-1])}.{self._word()}" if self.takes_part else self._word()
        return msgspec.structs.replace(_with_life(standing, life), peers=tuple(kept))

    # What the driver sends

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Send to those of `receivers` with whom this node may speak."""
        if not self._are_all_open:
            reach = self._reach.get(receivers)
            if reach is None:
                reach = self._reach[receivers] = tuple(node for node in receivers if self._peers[node].is_open)
            if not reach:
                return
            receivers = reach
        self._network.send(receivers, message)

    def speaks_with(self, node: NodeId) -> bool:
        """Whether what is sent reaches this peer."""
        return self._peers[node].is_open

    @property
    def speaks_with_all(self) -> bool:
        """The same of all peers."""
        return self.takes_part and self._are_all_open

    # Inputs

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """The stream to a peer changed."""
        peer = self._peers[node]
        peer.is_linked = state is LinkState.UP
        peer.said = None
        if state is not LinkState.UP:
            peer.told = None  # whoever is there next has to say who it is
            peer.problem = peer.refusal = ""
        self._settle()
        if state is LinkState.REFUSED and self.takes_part:
            self._on_link(node, state)

    def on_introduction(self, told: Introduction) -> None:
        """A peer says who it is, and what it knows of this node."""
        peer = self._peers[told.sender]
        process, number = peer.told_last
        if told.process == process and told.number <= number:
            return
        peer.told_last = told.process, told.number
        before, peer.told = peer.told, told
        if told.answered not in ("", self.process):  # it takes this node for what it was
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
        """A peer's log is durable up to record `last`."""
        seen, peer = self.seen.get(node), self._peers[node]
        if seen is None or seen.life != peer.accepted or not peer.told_last[0]:
            return  # held up: its introduction may be on its way still, and say less
        if last > seen.progress:
            self.seen[node] = msgspec.structs.replace(seen, progress=last)
            self._has_news = True

    def on_disk(self, state: DiskState) -> None:
        """Nothing that this node does on a full disk is durable, and later what waits goes first."""
        self._is_disk_full = state is DiskState.FULL
        if self._is_disk_full:
            self._safe = self._version
            self._settle()

    def leave(self, why: str) -> None:
        """This node is no member any more, or was none of those that the cluster has now."""
        if self.part is not Part.FORGOTTEN:
            self._forget(why)

    def on_tick(self, now_ms: int) -> None:
        """Time."""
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

    # What others want to know

    def problem(self) -> str:
        """Why this node does not take part, or empty."""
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
        """Everything that is wrong, one sentence each."""
        own = self.problem()
        return [*([own] if own else []), *(peer.problem for peer in self._peers.values() if peer.problem)]

    # The rules

    def _judge(self, peer: Peer, told: Introduction) -> None:
        """Accept a peer, or say why not."""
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
            peer.accepted = ""  # it may have been on its way since before this process: wait for an answer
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
        """Whether this may be the beginning of this node's cluster, too."""
        return founders == self.standing.founders or (
            not self.standing.founders and (self._node, self.identity) in founders
        )

    def _accept(self, peer: Peer, told: Introduction) -> None:
        """Note a member's start down, once."""
        seen = self.seen.get(told.sender)
        if seen is None or seen.life != told.life:
            self.seen[told.sender] = PeerSeen(told.sender, told.life_no, told.life, told.progress)
            is_first = self._goes_on and len(self.seen) == 1 and not self._writes.last_no
            self.awaits_first_peer = False
            if is_first or (seen is not None and start_of(seen.life) == start_of(told.life)):
                self._writes.add_to_next(self._with_notes(self.standing))
                self._has_news = True  # if there is no next write
            else:
                peer.noted = self._save(self.standing)
        peer.accepted = told.life
        self.on_progress(told.sender, told.progress)

    def _settle(self) -> None:
        """Do what has become possible, and tell the others."""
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
        """This node has accepted the peer as it is now, and its disk knows."""
        told = peer.told
        if told is None or not told.takes_part or peer.problem:
            return False
        return told.life == peer.accepted and peer.noted <= self._safe

    def _has_answered(self, peer: Peer) -> bool:
        """The peer has accepted this start of this node."""
        return peer.told is not None and start_of(peer.told.accepted) == start_of(self._life)

    @property
    def _can_speak(self) -> bool:
        """This node takes part in a life that its disk knows. (With a full disk that is the one before.)"""
        return self.takes_part and self._life_version <= self._safe and bool(self._durable.lives)

    @property
    def _life(self) -> str:
        """How the others may know this start of this node."""
        return self._durable.lives[-1] if self._can_speak else self.process

    def _ask(self) -> None:
        """Go on when all others have answered; who only missed the beginning, when one says that there was one."""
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
            and (one.is_member or not standing.is_member)  # who is new itself cannot vouch for anybody
        ]
        is_enough = len(vouching) == len(self._peers) or (
            self._has_promised_nothing() and any(one.is_member for one in vouching)  # all have noted down the same then
        )
        if self._durable.founders and is_enough:
            self._join()
            self._on_event(Joined())
            for peer in self._peers.values():
                if peer.told is not None:
                    self._judge(peer, peer.told)

    def _has_promised_nothing(self) -> bool:
        """It has noted down the founders in this very file, and never taken part since."""
        return not self.standing.is_member and self.place in ("", self.standing.place)

    def _join(self) -> None:
        self.part, self.takes_part = Part.MEMBER, True
        standing = msgspec.structs.replace(self.standing, is_member=True, place=self.place)
        self._life_version = self._save(_with_life(standing, self._word()))

    def _forget(self, why: str) -> None:
        """This node has been told that it has forgotten something."""
        self.part, self.takes_part = Part.FORGOTTEN, False
        self._save(msgspec.structs.replace(self.standing, forgotten=why))
        self._on_event(Shut(self.problem()))
        self._settle()
        if self._has_spoken:  # clients wait here for answers that will not come
            if self._is_disk_full:
                self._stop(self.problem())
            else:
                self._writes.once_durable(lambda: self._stop(self.problem()))

    def _save(self, standing: Standing) -> int:
        """Replace the row in the data directory. Returns its version."""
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
        """Say who this node is: when that has changed, and again while there is no answer."""
        durable, told = self._durable, peer.told
        if not peer.is_linked or (self.takes_part and not self._can_speak):
            return
        is_forgotten = self.part is Part.FORGOTTEN
        has_waited = self.part is Part.ASKING and bool(self._complaint)  # then the word that it is shut out may be lost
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
        """Say once why this node waits, if that takes long."""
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
    """Without what changes all the time."""
    return msgspec.structs.replace(introduction, progress=0, number=0)
