"""Who may take part: what a node keeps about its own data directory and those of its peers, and what nodes tell each
other of that. The rules are in `paxos_twisted.replica.join_guard`. [rule 53]
"""

from collections.abc import Collection, Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.protocol.command import Seat

LIVES_KEPT = 64
"""Of so many of its starts a node can show that it remembers them."""

A_COPY = "a copy"
"""The place of a data directory that was a copy in the epoch before: no file has it."""

LISTENING = "a new cluster first listens for some seconds whether one of its name runs already"
"""Why new nodes do not begin at once. Nothing is wrong."""

Word = Annotated[str, Meta(max_length=128)]


def backup_of(identity: str) -> str:
    """The digest of the backup from which a data directory was made; empty: it began without one."""
    return identity.partition("+")[2]


def start_of(life: str) -> str:
    """Names the start of the program to which a life belongs: one process has another life in each epoch."""
    return life.partition(".")[0]


class PeerSeen(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """How far a peer was, at least: it may never come back with less."""

    node: NodeId
    life_no: int
    life: Word
    progress: int
    """Number of the last record in its log."""


class Standing(msgspec.Struct, array_like=True, frozen=True, kw_only=True, tag=12):
    """One row of a data directory, replaced as a whole, that no truncation touches."""

    founders: tuple[tuple[NodeId, Word], ...] = ()
    """The data directories with which the cluster begins, as this node has noted them down. It never notes others."""
    is_member: bool = False
    """All of them have noted down the same, so the cluster has begun. Without that a node serves nobody."""
    lives: tuple[Word, ...] = ()
    """A random word for each start as a member and for each epoch, the newest last. See `start_of`."""
    life_no: int = 0
    """How many such starts there were."""
    place: str = ""
    """Which file this was at the last start: a copy of it is another file."""
    forgotten: str = ""
    """Why this data directory may never take part again; empty: it may."""
    peers: tuple[PeerSeen, ...] = ()
    epoch: int = 0
    """How often the members have changed."""
    seats: tuple[Seat, ...] = ()
    """The members since then, in the order of the seal; empty: those of the configuration."""
    rescue: Word = ""
    """Date and a random word of the last rescue (`paxosctl rescue`); empty: there was none. Nodes that say something
    else here belong to another cluster, whatever its name."""
    begins: Slot = NO_SLOT
    """The epoch begins behind this slot. From an older snapshot a `paxos_twisted.consensus.records.Bridge` leads
    there."""

    @property
    def has_taken_part(self) -> bool:
        """This data directory, or the one of which it is a copy, may have promised something."""
        return self.is_member or self.place == A_COPY


def standing_in(
    epoch: int, seats: tuple[Seat, ...], node: NodeId, identity: str, old: Standing, place: str
) -> Standing:
    """What the data directory `identity` of `node`, which says `old` until now, says in the next epoch. A copy may have
    a newer original, which is in that epoch already: all others have to say that it is not."""
    is_member = any((seat.node, seat.identity) == (node, identity) for seat in seats)
    is_copy = old.place not in ("", place)
    return Standing(
        founders=tuple(sorted((seat.node, seat.identity) for seat in seats)),
        is_member=is_member and not is_copy,
        place=A_COPY if is_copy else "",
        forgotten="" if is_member else gone(node, epoch, seats),
        epoch=epoch,
        seats=seats,
        rescue=old.rescue,
    )


def has_taken_over(members: Collection[str], arrived: Collection[str]) -> bool:
    """Whether a majority of these data directories is among those that have arrived in their epoch. Until then the
    nodes that have left may be the only ones with the state. [rule 38]"""
    return sum(identity in arrived for identity in members) > len(members) // 2


def first_majority(before: Collection[tuple[NodeId, str]], seats: Sequence[Seat]) -> list[NodeId]:
    """Who begins an epoch at once: the members that stay, and as few learners as a majority needs. `before`: ids and
    data directories of the members until now."""
    staying = [seat.node for seat in seats if (seat.node, seat.identity) in before]
    new = sorted(seat.node for seat in seats if seat.node not in staying)
    return staying + new[: max(len(seats) // 2 + 1 - len(staying), 0)]


def gone(node: NodeId, epoch: int, seats: tuple[Seat, ...]) -> str:
    """Why a node is no member, or not with the data directory that it has."""
    if any(seat.node == node for seat in seats):
        return f"in epoch {epoch} it is a member with another data directory"
    return f"in epoch {epoch} the members are {', '.join(map(str, sorted(seat.node for seat in seats)))}"


class Introduction(msgspec.Struct, array_like=True, tag=205, frozen=True, kw_only=True, gc=False):
    """Who I am, and what I know of you. Nodes say nothing else to each other before both have accepted the other."""

    sender: NodeId
    identity: Word
    """Random name of my data directory, made at the first start."""
    founders: tuple[tuple[NodeId, Word], ...]
    is_member: bool
    process: Word
    """A random word for this process …"""
    number: int
    """… and how many introductions it has sent: one that was held up on its way tells nothing new."""
    lives: Annotated[tuple[Word, ...], Meta(max_length=LIVES_KEPT)]
    life_no: int
    progress: int
    """Number of the last record in my log."""
    takes_part: bool
    """False: I only ask whether I may."""
    accepted: Word = ""
    """The life of yours that I have accepted and, if you take part, noted down durably."""
    answered: Word = ""
    """The process of yours that this is said to."""
    refusal: str = ""
    """That process has forgotten something: never take part again. This is why."""
    is_forgotten: bool = False
    """I may never take part again."""
    wants_answer: bool = True

    @property
    def life(self) -> str:
        """What the answer has to name."""
        return self.lives[-1] if self.takes_part else self.process


def what_is_missing(seen: PeerSeen | None, peer: Introduction) -> str:
    """What a peer has forgotten since it was seen last; empty: nothing that this node knows of."""
    if seen is None or peer.life == seen.life:  # within one life a smaller number only means that it was held up
        return ""
    if peer.progress < seen.progress:
        return f"it had written {seen.progress} records and now has {peer.progress}"
    starts_since = peer.life_no - seen.life_no
    if starts_since < 0:
        return f"it had started {seen.life_no} times and knows of {peer.life_no}"
    if starts_since < len(peer.lives) and peer.lives[-1 - starts_since] != seen.life:
        return f"it does not remember its start number {seen.life_no}"
    return ""
