"""The coordination of a node's snapshots: taking them, sending them and installing those of peers.

The messages are defined in `paxos_twisted.replica.catch_up.state_transfer`.
"""

from collections.abc import Callable

from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.consensus.records import SnapshotCompleteRecord
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.replica.catch_up.log_tail import LogTail
from paxos_twisted.replica.catch_up.snapshot_receiver import SnapshotReceiver
from paxos_twisted.replica.catch_up.snapshot_sender import SnapshotSender
from paxos_twisted.replica.catch_up.snapshot_store import SnapshotStore
from paxos_twisted.replica.catch_up.snapshot_writer import SnapshotWriter
from paxos_twisted.replica.catch_up.state_transfer import (
    SnapshotData,
    SnapshotMessage,
    SnapshotOffer,
    SnapshotRequest,
)
from paxos_twisted.replica.config import RecoveredState
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import SnapshotBuilder

TRANSITION_PREPARATION_TTL_MS = 10_000
"""Time after the last request at which the preparation for a membership change expires."""


class SnapshotManager:
    """Coordinator of a snapshot writer, sender and receiver. A download excludes a local snapshot."""

    def __init__(
        self,
        recovered: RecoveredState,
        state: ReplicatedState,
        apply_queue: ApplyQueue,
        *,
        store: SnapshotStore,
        writer: SnapshotWriter,
        sender: SnapshotSender,
        receiver: SnapshotReceiver,
    ) -> None:
        self.writer = writer
        self.sender = sender
        self.receiver = receiver
        self._engine = recovered.engine
        self._partial_order_engine = recovered.partial_order_engine
        self._state = state
        self._apply_queue = apply_queue
        self._store = store
        self._initial_applied = state.applied
        self._preparation_slot = NO_SLOT  # Last applied slot when the current preparation started.
        self._preparation_expiry_ms = 0

    @property
    def latest(self) -> SnapshotCompleteRecord | None:
        """The latest durable snapshot."""
        return self._store.latest

    @property
    def latest_bytes(self) -> int:
        """The size of the latest snapshot."""
        return self._store.latest_bytes

    @property
    def base_slot(self) -> Slot | None:
        """Slot of the stored snapshot once queued writes complete, or None if the state does not derive from it."""
        return self._store.base_slot

    @property
    def should_throttle_for_peer(self) -> bool:
        """Whether all nodes should throttle clients for a peer that is catching up from this node."""
        return self._store.catch_up_throttle.should_throttle(self.writer.unscaled_log_bytes)

    @property
    def should_throttle_for_load(self) -> bool:
        """Whether all nodes should throttle clients, because too many commands wait for a snapshot to be loaded.

        A hung disk must not slow down the cluster. Its writes are backlogged instead, which stops the engine.
        """
        return self.receiver.is_load_advancing and self._apply_queue.size_bytes > self._apply_queue.bytes_max

    def request_snapshot(self) -> None:
        """Request a snapshot regardless of the configured interval."""
        self._store.is_requested = True

    def postpone(self, until_ms: int) -> None:
        """Start no snapshot or download before `until_ms`."""
        self._store.not_before_ms = until_ms

    def on_tick(self, now_ms: int, *, may_store: bool, is_disk_full: bool, is_low_on_space: bool) -> None:
        """Start or continue a snapshot, and retry overdue chunk requests."""
        store = self._store
        writer = self.writer
        receiver = self.receiver
        if self._engine.links.list_congested():
            store.catch_up_throttle.on_congested(now_ms)
        store.on_tick(now_ms, self._engine.catch_up_bytes_sent)
        writer.is_low_on_space = is_low_on_space and not is_disk_full
        # A snapshot makes the state permanent, because the log before it is compacted. Suppose that changed application
        # code has replayed the log with wrong results. If that state were stored before the replay is verified, going
        # back to the previous code would no longer repair it.
        if may_store and not is_disk_full:
            if writer.is_in_progress:
                writer.advance()
            elif writer.is_due() and not receiver.is_active and store.has_free_space(writer.next_snapshot_bytes):
                self._start()
        receiver.on_tick(now_ms)
        self.sender.rebuild_if_unreadable(self._state)

    def _start(self) -> None:
        """Begin a snapshot, usually once the queued commands are applied, so that it covers the whole log."""
        engine = self._partial_order_engine
        if engine is None and self.writer.is_replay_too_long:
            # The queued commands are probably slow too, and a restart would replay those that were applied meanwhile.
            self._begin(b"")
            self.writer.log_bytes = self._apply_queue.size_bytes
            return
        self.writer.is_starting = True
        # EPaxos counts a command as executed once it has delivered it, but the command may still be in the apply queue.
        # A snapshot that began now would list it as executed and lack its effect, so a node that loaded the snapshot
        # would never apply it.
        engine_state = b"" if engine is None else engine.snapshot_state()
        self._apply_queue.call_when_applied(lambda: self._begin(engine_state))

    def _begin(self, engine_state: bytes) -> None:
        self.writer.is_starting = False
        # A download may have started while the queued commands were applied. The disk stages one snapshot at a time, so
        # the first chunk of a local one would discard the chunks that the download is about to commit.
        if not self.receiver.is_active and self._state.applied >= self._store.min_slot:
            self.writer.begin(engine_state)

    def on_message(self, message: SnapshotMessage) -> None:
        """Handle a state transfer message from a peer."""
        match message:
            case SnapshotOffer():
                self.receiver.on_offer(message)
                if self.receiver.is_active:
                    self.writer.abort()
            case SnapshotRequest():
                self.sender.on_request(message)
            case SnapshotData():
                self.receiver.on_data(message)
            case _:
                self.receiver.on_unavailable(message)

    def install(self) -> bool:
        """Adopt the downloaded snapshot, and return whether it replaces the state. If so, it starts to load.

        The caller must first take all decisions from the engine, because they belong to the old state.
        """
        self.writer.log_bytes = 0
        if not self.receiver.install():
            return False
        # The snapshot includes the queued commands, which would otherwise be applied a second time.
        self._apply_queue.clear()
        self.writer.replay_s = 0.0
        self.writer.is_starting = False
        return True

    def export(self, callback: Callable[[SnapshotBuilder], None], *, is_engine_running: bool) -> None:
        """Pass `callback` a snapshot builder, including engine state, once the queued commands are applied."""
        engine_state = self._state.engine_state  # Still current if the engine has not run since the snapshot.
        if self._partial_order_engine is not None and (
            is_engine_running or self._state.applied != self._initial_applied
        ):
            engine_state = self._partial_order_engine.snapshot_state()

        def capture() -> None:
            builder = self._state.begin_snapshot()
            builder.set_engine_state(engine_state)
            callback(builder)

        self._apply_queue.call_when_applied(capture)

    def prepare_transition(self, now_ms: int, tail: LogTail, bytes_max: int, *, has_space: bool) -> bool:
        """Request a snapshot if the epoch transition record would otherwise exceed `bytes_max`.

        Returns:
            False if the caller should poll again before changing the membership. The caller waits for at most one
            new snapshot, so that heavy write load cannot postpone the change indefinitely.
        """
        if now_ms >= self._preparation_expiry_ms:
            self._preparation_slot = self._state.applied
        self._preparation_expiry_ms = now_ms + TRANSITION_PREPARATION_TTL_MS
        base = self.base_slot
        latest = self.latest
        if base is not None and tail.fits_since(base, bytes_max):
            return True
        if not self.writer.is_in_progress:
            self.request_snapshot()
        is_unchanged = self._state.applied == (NO_SLOT if latest is None else latest.slot)
        return is_unchanged or not has_space or (base is not None and base >= self._preparation_slot)
