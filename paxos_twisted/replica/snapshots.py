"""This node's snapshots: taken a little each tick, given to peers that lag, and fetched from one when this node lags.

For the messages see `paxos_twisted.consensus.state_transfer`.
"""

from collections.abc import Callable

from paxos_twisted.common.limits import NODES_MAX, SHORT_LOG_BYTES, SNAPSHOT_ROOM_BYTES, Limits
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import Engine, OwnPart
from paxos_twisted.consensus.records import SnapshotPiece, SnapshotTaken
from paxos_twisted.consensus.state_transfer import (
    AVOID_MS,
    Incoming,
    SnapshotData,
    SnapshotGone,
    SnapshotMessage,
    SnapshotOffer,
    SnapshotRequest,
)
from paxos_twisted.replica.catch_up_throttle import Laggards
from paxos_twisted.replica.interfaces import Disk, Network
from paxos_twisted.replica.writes import Writes
from paxos_twisted.statemachine.replicated_state import Assembly, Picture, ReplicatedState, SnapshotError

UNSAVED_BYTES_MAX = 256 * 1024
"""With so many bytes of pieces on their way to the disk, the next piece waits: all that is written after them waits for
them, votes too. A small state has fewer, so its snapshot takes a few ticks however slow the disk is."""

TURN_S = 0.003
"""After so long no further piece is begun in the same turn, however long the log is: clients are waiting."""


class Snapshots:
    """All that a node does with snapshots.

    Args:
        node: this node.
        engine: is told when the log may be truncated.
        own_part: the same engine, if snapshots carry a part of its own.
        state: the replicated state.
        disk, network: where pieces are read and sent.
        speaks_with: whether what is sent reaches this peer.
        writes: where records are added.
        every: take a snapshot after this many slots.
        newest: the durable snapshot, if any.
        floor: the disk keeps no snapshot below this slot.
        settle: leaves nothing decided with the engine, but not all of it is applied then.
        once_applied: does something when all that the engine has given out until now is applied, and nothing more.
        on_installed: the whole state was replaced by one with all that the engine has given out.
        on_durable: told how long a snapshot took from its beginning until it was durable.
        clock: seconds; measures that, and ends a turn that takes long. It may stand still.
    """

    def __init__(
        self,
        *,
        node: NodeId,
        engine: Engine,
        own_part: OwnPart | None,
        state: ReplicatedState,
        disk: Disk,
        network: Network,
        speaks_with: Callable[[NodeId], bool],
        writes: Writes,
        every: int,
        newest: SnapshotTaken | None,
        floor: Slot,
        settle: Callable[[], None],
        once_applied: Callable[[Callable[[], None]], None],
        on_installed: Callable[[], None],
        on_durable: Callable[[float], None],
        clock: Callable[[], float],
        limits: Limits,
    ) -> None:
        self._limits = limits
        self.newest = newest
        """The newest durable snapshot."""
        self.base = newest.slot if newest is not None else floor if floor == NO_SLOT else None
        """Slot of the snapshot that the disk has after all writes; None: this state has not come from that one."""
        self._lowest = floor if newest is None else newest.slot + 1  # that the disk would keep
        self.log_bytes = 0
        """Commands applied since the last one was begun. The driver counts them."""
        self.proposed_bytes = 0
        """Commands of this node's clients since then. The driver counts them, too."""
        self.is_short = False
        """This disk is nearly full, or those of a majority are; but it still writes. The driver says so."""
        self._node = node
        self._engine = engine
        self._own_part = own_part
        self._state = state
        self._disk = disk
        self._network = network
        self._speaks_with = speaks_with
        self._writes = writes
        self._every = every
        # The first one comes earlier at two of three nodes: clients wait a little for it, and others make a majority.
        self._after = max(every * (1 + node % 3) // 3, 1) if newest is None else every
        self._settle = settle
        self._once_applied = once_applied
        self._on_installed = on_installed
        self._on_durable = on_durable
        self._clock = clock
        self._now_ms = 0
        self._is_wanted = newest is None and state.applied != NO_SLOT  # it has come over a bridge
        self._is_beginning = False  # a picture is taken once the state has what the engine says of it
        self._picture: Picture | None = None
        self._pieces = 0  # of the picture, so far
        self._pieces_bytes = 0  # the same in bytes
        self._not_before_ms = 0  # the last one was given up
        self._newest_bytes = state.snapshot_bytes
        self._expected_bytes = 0  # of the picture, roughly
        self._unsaved_bytes = 0  # of pieces that are not durable
        self._begun = 0.0
        self._is_saving = False  # all pieces of the last picture are written, and it is not durable
        self._laggards = Laggards(limits)
        self._incoming: Incoming | None = None
        self._assembly: Assembly  # of what is incoming
        self._installing: Slot = NO_SLOT
        self._avoid: tuple[NodeId, Slot, int] = (NO_NODE, NO_SLOT, 0)  # whose snapshot of which slot until when

    def on_tick(self, now_ms: int, *, is_disk_full: bool) -> None:
        """Take the next piece of a snapshot that is being taken or is due, and ask again for one that did not come."""
        self._now_ms = now_ms
        self._laggards.on_tick(self._engine.told_bytes, now_ms)
        if not is_disk_full:
            if self._picture is not None:
                self._take_further()
            elif now_ms >= self._not_before_ms and self._is_due() and self._has_room(self.next_bytes):
                self._is_beginning = True
                part = b"" if self._own_part is None else self._own_part.snapshot_part()
                self._once_applied(lambda: self._begin(part))
        incoming = self._incoming
        if incoming is not None and incoming.is_overdue(now_ms):
            if incoming.is_hopeless:
                self._incoming = None
            else:
                self._ask_for_pieces(incoming)

    def on_message(self, message: SnapshotMessage) -> None:
        """A peer's message."""
        match message:
            case SnapshotOffer():
                self._on_offer(message)
            case SnapshotRequest(sender=sender, slot=slot, index=index):
                if self.newest is not None and self.newest.slot == slot and index < self.newest.pieces:
                    self._disk.read_piece(slot, index, lambda data: self._send_piece(sender, slot, index, data))
                else:
                    self.offer(sender)
            case SnapshotData():
                incoming = self._incoming
                if incoming is not None:
                    self._take_in(incoming, incoming.on_data(message, self._now_ms))
            case SnapshotGone(sender=sender, slot=slot):
                incoming = self._incoming
                if incoming is not None and (incoming.offer.sender, incoming.offer.slot) == (sender, slot):
                    self._incoming = None
                    self._avoid = sender, slot, self._now_ms + AVOID_MS

    # Taking one

    def take_soon(self) -> None:
        """Take a snapshot soon, whatever the interval says."""
        self._is_wanted = True

    def put_off(self, until_ms: int) -> None:
        """Begin none before."""
        self._not_before_ms = until_ms

    @property
    def is_in_progress(self) -> bool:
        """Whether a local snapshot is being serialized."""
        return self._picture is not None

    @property
    def next_bytes(self) -> int:
        """What the snapshots to come need on the disk before the last one goes: the state grows by what is logged at
        most, roughly."""
        if self._picture is None:
            return self._newest_bytes + self.log_bytes
        return max(self._expected_bytes - self._pieces_bytes, 0) + self.log_bytes

    @property
    def reserve_bytes(self) -> int:
        """The same for two snapshots in a row: only the second one lets today's log go. It needs what the first one has
        freed, and what the state has grown."""
        growth = 0 if self._picture is None else self._expected_bytes - self._newest_bytes
        return self.next_bytes + growth + self.log_bytes

    def is_outrun(self, spare: int) -> bool:
        """Clients write so much faster than the snapshot grows that they should wait for its next pieces, even if they
        may write `spare` bytes more.

        They may write half as many bytes as it has, and half of `log_kept_bytes`. The log goes back to the snapshot
        before, so it holds twice that at most: `log_kept_bytes`, and as much as the state. Nobody waits for the whole
        snapshot.
        """
        most = (self._limits.log_kept_bytes + self._pieces_bytes) // 2 + spare
        return self._picture is not None and self.proposed_bytes >= most

    @property
    def is_awaited(self) -> bool:
        """On nearly full disks: clients must not make the log longer until a snapshot has made it shorter."""
        if not self.is_short or self.log_bytes < 2 * SHORT_LOG_BYTES:
            return False
        is_under_way = self._is_beginning or self._picture is not None or self._is_saving
        is_old = self.newest is None or self.newest.slot < self._state.applied
        return is_under_way or (is_old and self._has_room(self.next_bytes))  # also while a laggard holds it up

    @property
    def slows_clients(self) -> bool:
        """Clients of all nodes should wait a little for a peer that fetches what is here, see `Laggards`."""
        return self._laggards.are_outrun(self.log_bytes)

    def _is_due(self) -> bool:
        last = NO_SLOT if self.newest is None else self.newest.slot
        slots = self._state.applied - last
        if self._incoming is not None or self._installing != NO_SLOT or self._is_saving or self._is_beginning:
            return False
        if not slots:
            return False
        if self._laggards.need_log(self.log_bytes) and (self._laggards.are_fetching or not self._is_wanted):
            return False  # with a newer one they would have to start again; unless this one is no good to them
        if self.is_short and self.log_bytes >= SHORT_LOG_BYTES:
            return True
        return self._is_wanted or slots >= self._after or self.log_bytes >= self._limits.log_kept_bytes // 2

    def _begin(self, part: bytes) -> None:
        self._is_beginning = False
        if self._installing != NO_SLOT or self._incoming is not None:
            return
        self._is_wanted = False
        self._after = self._every
        self._expected_bytes = self._newest_bytes + self.log_bytes
        self.log_bytes = self.proposed_bytes = 0
        self._picture = self._state.photograph()
        self._picture.add_engine_part(part)
        self._pieces = self._pieces_bytes = 0
        self._begun = self._clock()
        self._take_further()

    def _take_further(self) -> None:
        """Take the next piece if the disk is ready for it; in a hurry, as many as it is ready for."""
        if not self._has_room():
            assert self._picture is not None
            self._let_go(self._picture.slot)
            self._picture = None
            self._is_wanted = True
            return
        started = self._clock()
        while self._unsaved_bytes < UNSAVED_BYTES_MAX:
            self._take_piece()
            if self._picture is None or not self._is_in_a_hurry or self._clock() - started >= TURN_S:
                return

    def _has_room(self, size: int = 0) -> bool:
        return self._disk.room_bytes >= size + SNAPSHOT_ROOM_BYTES

    def _let_go(self, slot: Slot) -> None:
        """Give up what is written of the snapshot of `slot`: with the first piece of another one its pieces go."""
        self._writes.add(SnapshotPiece(Slot(slot + 1), 0, b""))
        self._not_before_ms = self._now_ms + self._limits.snapshot_pause_ms * (1 + (self._node - 1) % NODES_MAX)

    @property
    def _is_in_a_hurry(self) -> bool:
        """The log has grown much since the snapshot was begun, and gets shorter only when the snapshot is there."""
        return self.log_bytes >= self._limits.log_kept_bytes // 8 or self.is_awaited

    def _take_piece(self) -> None:
        picture = self._picture
        assert picture is not None
        piece = picture.next_piece()
        if piece is not None:
            size = len(piece)
            self._writes.add(SnapshotPiece(picture.slot, self._pieces, piece))
            self._writes.once_durable(lambda: self._on_saved(size))
            self._pieces += 1
            self._pieces_bytes += size
            self._unsaved_bytes += size
            return
        self._picture = None
        self._newest_bytes = self._pieces_bytes
        taken, begun = SnapshotTaken(picture.slot, self._pieces, picture.digest()), self._begun
        self._is_saving = True
        if self._write(taken):
            self.base = taken.slot
        self._writes.once_durable(lambda: self._on_taken(taken, begun))

    def _write(self, taken: SnapshotTaken) -> bool:
        """Let a snapshot count. Returns whether the disk keeps it."""
        self._writes.add(taken)
        is_kept = taken.slot >= self._lowest
        if is_kept:
            self._lowest = taken.slot + 1
        return is_kept

    def _on_saved(self, size: int) -> None:
        """A piece is durable. The next comes with a tick, which leaves most of the time to clients; in a hurry, now."""
        self._unsaved_bytes -= size
        if self._picture is not None and self._is_in_a_hurry and not self._unsaved_bytes:
            self._take_further()

    def _on_taken(self, taken: SnapshotTaken, begun: float) -> None:
        self._is_saving = False
        self._on_durable(self._clock() - begun)
        if self.newest is None or taken.slot > self.newest.slot:
            self.newest = taken
            self._laggards.on_snapshot()
            self._engine.on_snapshot(taken.slot)

    # Giving one

    def offer(self, peer: NodeId) -> None:
        """Offer the newest snapshot to a peer that asks for truncated slots."""
        if self.newest is not None:
            taken = self.newest
            self._network.send((peer,), SnapshotOffer(self._node, taken.slot, taken.pieces, taken.digest))

    def _send_piece(self, peer: NodeId, slot: Slot, index: int, data: bytes | None) -> None:
        if data is not None:
            self._laggards.on_piece(index, len(data), self._now_ms)
            self._network.send((peer,), SnapshotData(self._node, slot, index, data))
        elif self.newest is not None and self.newest.slot > slot:
            self.offer(peer)
        else:
            self.take_soon()  # this one may have rotted: replace it
            self.base = None
            self._laggards.on_loss()
            self._network.send((peer,), SnapshotGone(self._node, slot))

    # Fetching one

    def _on_offer(self, offer: SnapshotOffer) -> None:
        if offer.slot <= self._engine.adu or self._installing != NO_SLOT:
            return
        avoided, slot, until_ms = self._avoid
        if (offer.sender, offer.slot) == (avoided, slot) and self._now_ms < until_ms:
            return
        if self._now_ms < self._not_before_ms:
            return
        if self._incoming is not None:
            giver = self._incoming.offer.sender
            if self._incoming.offer == offer or (giver != offer.sender and self._speaks_with(giver)):
                return
        if self._picture is not None:  # it would be replaced at once
            self._picture = None
            self._is_wanted = True  # but perhaps nothing comes of this one
        self._incoming = Incoming(offer, self._now_ms)
        self._assembly = Assembly(self._state, offer.slot)
        self._continue(self._incoming)

    def _take_in(self, incoming: Incoming, pieces: list[SnapshotPiece]) -> None:
        """Put pieces where they belong, and write them down. They count only once `SnapshotTaken` is written."""
        if incoming.offer.slot <= self._engine.adu:
            self._incoming = None
            return
        if not self._has_room():
            self._incoming = None
            self._let_go(incoming.offer.slot)
            return
        for piece in pieces:
            try:
                self._assembly.add(piece.data)
            except SnapshotError:
                self._incoming = None  # damaged on the way: this node will ask again
                return
            self._writes.add(piece)
            self._writes.once_durable(lambda: self._on_piece_saved(incoming))
        self._ask_for_pieces(incoming)

    def _on_piece_saved(self, incoming: Incoming) -> None:
        if self._incoming is incoming:
            incoming.on_saved(self._now_ms)
            self._continue(incoming)

    def _continue(self, incoming: Incoming) -> None:
        if incoming.is_complete:
            self._incoming = None
            self._finish(incoming.offer, self._assembly)
        else:
            self._ask_for_pieces(incoming)

    def _ask_for_pieces(self, incoming: Incoming) -> None:
        offer = incoming.offer
        for index in incoming.next_pieces():
            self._network.send((offer.sender,), SnapshotRequest(self._node, offer.slot, index))

    def _finish(self, offer: SnapshotOffer, assembly: Assembly) -> None:
        """All or nothing: the whole is checked before it counts, and counts on disk before it is installed."""
        if offer.slot <= self._engine.adu:
            return
        try:
            assembly.check(offer.digest)
        except SnapshotError:
            return  # damaged on the way: this node will ask again
        if self._own_part is not None and not self._own_part.accepts_snapshot(assembly.engine_part):
            return  # it lacks what was executed here: a later one will have it
        self._installing = offer.slot
        taken = SnapshotTaken(offer.slot, offer.pieces, offer.digest)
        self.base, is_kept = None, self._write(taken)
        self._writes.once_durable(lambda: self._install(taken, assembly, is_kept=is_kept))

    def _install(self, taken: SnapshotTaken, assembly: Assembly, *, is_kept: bool) -> None:
        self._settle()  # what the engine has decided meanwhile belongs to the state before it is replaced
        self._installing = NO_SLOT
        self.newest = taken
        self._newest_bytes = assembly.size
        self._laggards.on_snapshot()
        self._is_wanted = False
        self.log_bytes = 0
        part = assembly.engine_part
        if self._own_part is not None and not self._own_part.accepts_snapshot(part):
            return  # more was executed here meanwhile; the snapshot stays good for a restart
        if taken.slot > self._engine.adu:
            self._is_beginning = False
            self._state.take_over(assembly)
            self.base = taken.slot if is_kept else None
            self._on_installed()
        if self._own_part is not None:
            self._own_part.on_installed(taken.slot, part)
        else:
            self._engine.on_installed(taken.slot)
