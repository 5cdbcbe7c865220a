"""Persistent node metadata, and the handshake in which peers compare it.

`paxos_twisted.replica.join_guard` uses these types to decide whether a node may participate. [rule 53]
"""

from collections.abc import Collection, Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.protocol.command import Seat

LIVES_KEPT = 64
"""Number of recent incarnation IDs that a node retains as proof of its history."""

A_COPY = "a copy"
"""Sentinel file ID for a data directory that was a copy in the previous epoch. It matches no real file."""

LISTENING = "a new cluster first listens for some seconds whether one of its name runs already"
"""The reason reported during the normal delay before a new cluster bootstraps."""

Word = Annotated[str, Meta(max_length=128)]


def backup_of(identity: str) -> str:
    """Return the digest of the backup that a data directory was restored from, or "" if there was none."""
    return identity.partition("+")[2]


def start_of(life: str) -> str:
    """Return the part of an incarnation ID that identifies the process and stays the same across epochs."""
    return life.partition(".")[0]


class PeerSeen(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The highest progress observed for a peer. A peer that returns with less has lost durable state."""

    node: NodeId
    life_no: int
    life: Word
    progress: int
    """The number of the last record in the peer's log."""


class Standing(msgspec.Struct, array_like=True, frozen=True, kw_only=True, tag=12):
    """A data directory's membership metadata, which is replaced atomically and never compacted."""

    founders: tuple[tuple[NodeId, Word], ...] = ()
    """The `(node ID, storage ID)` pairs that the epoch starts with. Once recorded, they never change within it."""
    is_member: bool = False
    """Whether all initial members have recorded the same list. Until then, the node serves no requests."""
    lives: tuple[Word, ...] = ()
    """One ID for each start as a member and for each epoch, oldest first."""
    life_no: int = 0
    """The total number of incarnations."""
    place: str = ""
    """The identity of the database file at the last start, used to detect copies."""
    forgotten: str = ""
    """The reason this data directory is permanently fenced, or "" if it is not."""
    peers: tuple[PeerSeen, ...] = ()
    epoch: int = 0
    """The number of membership changes so far."""
    seats: tuple[Seat, ...] = ()
    """The members in the order of the last reconfiguration. If empty, the configuration file applies."""
    rescue: Word = ""
    """The date and nonce of the last `paxosctl force-new-cluster`, or "" if there was none.

    Nodes with different values belong to different clusters, even if the cluster names match.
    """
    begins: Slot = NO_SLOT
    """The last slot of the previous epoch. An `EpochTransitionRecord` covers the gap from an older snapshot."""

    @property
    def has_taken_part(self) -> bool:
        """Whether this data directory, or the one it was copied from, may have made a promise."""
        return self.is_member or self.place == A_COPY


def standing_in(
    epoch: int, seats: tuple[Seat, ...], node: NodeId, identity: str, old: Standing, place: str
) -> Standing:
    """Derive a data directory's metadata for a new epoch from its `previous` metadata.

    A copied directory does not become a member automatically. Its original may already have entered the epoch, so all
    peers must first confirm that it has not.
    """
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
    """Return whether a majority of the storage IDs in `members` have joined the new epoch.

    Until then, the removed nodes may hold the only copies of the state. [rule 38]
    """
    return sum(identity in arrived for identity in members) > len(members) // 2


def first_majority(before: Collection[tuple[NodeId, str]], seats: Sequence[Seat]) -> list[NodeId]:
    """Select the nodes that start an epoch immediately: retained members, plus enough learners for a quorum.

    Args:
        old_members: The `(node ID, storage ID)` pairs of the previous epoch.
        members: The members of the new epoch.
    """
    staying = [seat.node for seat in seats if (seat.node, seat.identity) in before]
    new = sorted(seat.node for seat in seats if seat.node not in staying)
    return staying + new[: max(len(seats) // 2 + 1 - len(staying), 0)]


def gone(node: NodeId, epoch: int, seats: tuple[Seat, ...]) -> str:
    """Explain why a node, or its data directory, is not a member in `epoch`."""
    if any(seat.node == node for seat in seats):
        return f"in epoch {epoch} it is a member with another data directory"
    return f"in epoch {epoch} the members are {', '.join(map(str, sorted(seat.node for seat in seats)))}"


class Introduction(msgspec.Struct, array_like=True, tag=205, frozen=True, kw_only=True, gc=False):
    """A node's identity and history. Peers exchange no other messages until each has accepted the other."""

    sender: NodeId
    identity: Word
    """The random ID assigned to the sender's data directory when it was initialized."""
    founders: tuple[tuple[NodeId, Word], ...]
    is_member: bool
    process: Word
    """A nonce that identifies the sending process."""
    number: int
    """The number of handshakes that the process has sent, used to discard delayed ones."""
    lives: Annotated[tuple[Word, ...], Meta(max_length=LIVES_KEPT)]
    life_no: int
    progress: int
    """The number of the last record in the sender's log."""
    takes_part: bool
    """False while the sender is still requesting permission to participate."""
    accepted: Word = ""
    """The receiver's incarnation that the sender has accepted and, if the receiver participates, persisted."""
    answered: Word = ""
    """The `process_nonce` of the process that this handshake replies to."""
    refusal: str = ""
    """If not empty, evidence that the recipient has lost durable state and must fence itself."""
    is_forgotten: bool = False
    """Whether the sender is permanently fenced."""
    wants_answer: bool = True

    @property
    def life(self) -> str:
        """The ID that a reply must echo in `accepted_incarnation`."""
        return self.lives[-1] if self.takes_part else self.process


def what_is_missing(seen: PeerSeen | None, peer: Introduction) -> str:
    """Describe the state that a peer has lost since `watermark`, or return "" if no loss is evident."""
    # Within one incarnation, a lower record number only means that the handshake was delayed.
    if seen is None or peer.life == seen.life:
        return ""
    if peer.progress < seen.progress:
        return f"it had written {seen.progress} records and now has {peer.progress}"
    starts_since = peer.life_no - seen.life_no
    if starts_since < 0:
        return f"it had started {seen.life_no} times and knows of {peer.life_no}"
    if starts_since < len(peer.lives) and peer.lives[-1 - starts_since] != seen.life:
        return f"it does not remember its start number {seen.life_no}"
    return ""
