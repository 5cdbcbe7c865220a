"""Incremental creation of snapshots, and their transfer to and from peers.

The messages are defined in `paxos_twisted.consensus.state_transfer`.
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
"""Maximum size of the snapshot chunks queued for the disk, since they delay later writes such as votes.

A small state fits entirely, so its snapshot takes only a few ticks even on a slow disk.
"""

TURN_S = 0.003
"""Time per reactor turn after which no further chunk is serialized, which bounds client latency."""


class Snapshots:
    """Manager that creates, serves, downloads and installs one node's snapshots.

    Args:
        node: This node's ID.
        engine: Notified when the log can be compacted.
        partial_order_engine: The same engine if it stores its own state in snapshots, and otherwise None.
        state: The replicated state.
        disk: Source of stored chunks and of the amount of free space.
        network: Transport to peers.
        is_reachable: Returns whether messages can be sent to a peer.
        writes: Queue through which snapshots are persisted.
        interval_slots: Number of slots between snapshots.
        latest: The durable snapshot, if any.
        floor: Slot below which the store discards snapshots.
        drain_engine: Moves all decided commands from the engine to the apply queue.
        call_when_applied: Runs a callback when exactly the commands queued so far have been applied.
        on_installed: Called after a downloaded snapshot has replaced the state.
        on_durable: Receives the seconds from the start of a snapshot until it became durable.
        clock: Returns monotonic time in seconds. It need not advance.
        limits: Resource limits.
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
        """The latest durable snapshot."""
        self.base = newest.slot if newest is not None else floor if floor == NO_SLOT else None
        """Slot of the stored snapshot once queued writes complete, or None if the state does not derive from it."""
        # The store would discard a snapshot below this slot.
        self._lowest = floor if newest is None else newest.slot + 1
        self.log_bytes = 0
        """Size of the commands decided since the last snapshot started. The driver updates it."""
        self.proposed_bytes = 0
        """Size of the commands proposed locally since the last snapshot started. The proposal queue updates it."""
        self.is_short = False
        """Whether the local disk is writable, but it or a majority of disks are nearly full. The driver sets it."""
        self._node = node
        self._engine = engine
        self._own_part = own_part
        self._state = state
        self._disk = disk
        self._network = network
        self._speaks_with = speaks_with
        self._writes = writes
        self._every = every
        # Stagger the nodes' first snapshots, so that a majority is not slowed down at the same time.
        self._after = max(every * (1 + node % 3) // 3, 1) if newest is None else every
        self._settle = settle
        self._once_applied = once_applied
        self._on_installed = on_installed
        self._on_durable = on_durable
        self._clock = clock
        self._now_ms = 0
        # Restored from an epoch transition record alone.
        self._is_wanted = newest is None and state.applied != NO_SLOT
        self._is_beginning = False  # Waiting for the applied state to match the captured engine state.
        self._picture: Picture | None = None
        self._pieces = 0
        self._pieces_bytes = 0
        self._not_before_ms = 0
        self._newest_bytes = state.snapshot_bytes
        self._expected_bytes = 0  # Estimated size of the snapshot in progress.
        self._unsaved_bytes = 0
        self._begun = 0.0
        self._is_saving = False  # The snapshot is fully serialized but not yet durable.
        self._laggards = Laggards(limits)
        self._incoming: Incoming | None = None
        self._assembly: Assembly  # Set when a download starts.
        self._installing: Slot = NO_SLOT
        # (sender, slot, expiry time) of an offer to ignore.
        self._avoid: tuple[NodeId, Slot, int] = (NO_NODE, NO_SLOT, 0)

    def on_tick(self, now_ms: int, *, is_disk_full: bool) -> None:
        """Start or continue a snapshot, and retry overdue chunk requests."""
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
        """Handle a state transfer message from a peer."""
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

    # Creating snapshots

    def take_soon(self) -> None:
        """Request a snapshot regardless of the configured interval."""
        self._is_wanted = True

    def put_off(self, until_ms: int) -> None:
        """Start no snapshot or download before `until_ms`."""
        self._not_before_ms = until_ms

    @property
    def is_in_progress(self) -> bool:
        """Whether a local snapshot is being serialized."""
        return self._picture is not None

    @property
    def next_bytes(self) -> int:
        """The estimated disk space needed before the latest snapshot can be deleted.

        The estimate assumes that the state grows by no more than the log does.
        """
        if self._picture is None:
            return self._newest_bytes + self.log_bytes
        return max(self._expected_bytes - self._pieces_bytes, 0) + self.log_bytes

    @property
    def reserve_bytes(self) -> int:
        """The estimated disk space needed for the next two snapshots.

        The current log is compacted only after the second one, which reuses the space freed by the first and also needs
        space for the state's growth.
        """
        growth = 0 if self._picture is None else self._expected_bytes - self._newest_bytes
        return self.next_bytes + growth + self.log_bytes

    def is_outrun(self, spare: int) -> bool:
        """Return whether clients must wait for the snapshot in progress to advance.

        They may write half the bytes serialized so far, plus half of `log_retention_bytes`, plus `extra_bytes`. The log
        extends back to the previous snapshot, so it is bounded by about `log_retention_bytes` plus the size of the
        state. Clients never wait for a whole snapshot.
        """
        most = (self._limits.log_kept_bytes + self._pieces_bytes) // 2 + spare
        return self._picture is not None and self.proposed_bytes >= most

    @property
    def is_awaited(self) -> bool:
        """Whether disk space is so low that the log must not grow until a snapshot has compacted it."""
        if not self.is_short or self.log_bytes < 2 * SHORT_LOG_BYTES:
            return False
        is_under_way = self._is_beginning or self._picture is not None or self._is_saving
        is_old = self.newest is None or self.newest.slot < self._state.applied
        # Even if a lagging peer is delaying the snapshot.
        return is_under_way or (is_old and self._has_room(self.next_bytes))

    @property
    def slows_clients(self) -> bool:
        """Whether all nodes should throttle clients for a peer that is catching up from this node."""
        return self._laggards.are_outrun(self.log_bytes)

    def _is_due(self) -> bool:
        last = NO_SLOT if self.newest is None else self.newest.slot
        slots = self._state.applied - last
        if self._incoming is not None or self._installing != NO_SLOT or self._is_saving or self._is_beginning:
            return False
        if not slots:
            return False
        if self._laggards.need_log(self.log_bytes) and (self._laggards.are_fetching or not self._is_wanted):
            return False  # A new snapshot would force lagging peers to start over.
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
        """Serialize the next chunk if the write queue allows, or several chunks if the snapshot is urgent."""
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
        """Discard the staged chunks for `slot` by staging an empty chunk of another snapshot, and back off."""
        self._writes.add(SnapshotPiece(Slot(slot + 1), 0, b""))
        self._not_before_ms = self._now_ms + self._limits.snapshot_pause_ms * (1 + (self._node - 1) % NODES_MAX)

    @property
    def _is_in_a_hurry(self) -> bool:
        """Whether the log has grown enough since the snapshot started that compaction is urgent."""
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
        """Queue the record that commits a snapshot, and return whether the store will keep it."""
        self._writes.add(taken)
        is_kept = taken.slot >= self._lowest
        if is_kept:
            self._lowest = taken.slot + 1
        return is_kept

    def _on_saved(self, size: int) -> None:
        """Account for a durable chunk. Unless the snapshot is urgent, the next chunk waits for a tick."""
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

    # Serving snapshots

    def offer(self, peer: NodeId) -> None:
        """Offer the latest snapshot to a peer that requested compacted slots."""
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
            self.take_soon()  # The snapshot may be corrupt, so replace it.
            self.base = None
            self._laggards.on_loss()
            self._network.send((peer,), SnapshotGone(self._node, slot))

    # Downloading snapshots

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
        if self._picture is not None:  # The download would supersede the local snapshot.
            self._picture = None
            self._is_wanted = True  # In case the download fails.
        self._incoming = Incoming(offer, self._now_ms)
        self._assembly = Assembly(self._state, offer.slot)
        self._continue(self._incoming)

    def _take_in(self, incoming: Incoming, pieces: list[SnapshotPiece]) -> None:
        """Load and stage downloaded chunks. They take effect only when the snapshot is committed."""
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
                self._incoming = None  # The chunk is corrupt. Catch-up will trigger another offer.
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
        """Verify a complete download, commit it to disk, and install it once it is durable."""
        if offer.slot <= self._engine.adu:
            return
        try:
            assembly.check(offer.digest)
        except SnapshotError:
            return  # The snapshot is corrupt. Catch-up will trigger another offer.
        if self._own_part is not None and not self._own_part.accepts_snapshot(assembly.engine_part):
            return  # It lacks locally executed commands. A later snapshot will include them.
        self._installing = offer.slot
        taken = SnapshotTaken(offer.slot, offer.pieces, offer.digest)
        self.base, is_kept = None, self._write(taken)
        self._writes.once_durable(lambda: self._install(taken, assembly, is_kept=is_kept))

    def _install(self, taken: SnapshotTaken, assembly: Assembly, *, is_kept: bool) -> None:
        self._settle()  # Pending decisions belong to the state that is about to be replaced.
        self._installing = NO_SLOT
        self.newest = taken
        self._newest_bytes = assembly.size
        self._laggards.on_snapshot()
        self._is_wanted = False
        self.log_bytes = 0
        part = assembly.engine_part
        if self._own_part is not None and not self._own_part.accepts_snapshot(part):
            return  # More commands were executed meanwhile. The snapshot is still valid for a restart.
        if taken.slot > self._engine.adu:
            self._is_beginning = False
            self._state.take_over(assembly)
            self.base = taken.slot if is_kept else None
            self._on_installed()
        if self._own_part is not None:
            self._own_part.on_installed(taken.slot, part)
        else:
            self._engine.on_installed(taken.slot)
