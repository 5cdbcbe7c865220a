"""The replicated state machine, which applies decided commands, and its snapshots."""

import hashlib
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Annotated, Any, Final
from zlib import crc32

import msgspec
from msgspec import Meta

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.protocol.command import (
    CLIENT_ID_MAX,
    Barrier,
    Command,
    Refusal,
    Seal,
    Series,
    UserChange,
    array_of,
    request_type,
)
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.failures import ApplicationFailed, failure_text
from paxos_twisted.statemachine.permissions import Rights
from paxos_twisted.statemachine.quotas import Owners
from paxos_twisted.statemachine.sessions import FAILED, KEPT, Sessions
from paxos_twisted.statemachine.table import Note, Parts, Rows, undo
from paxos_twisted.statemachine.users import Users, user_of

_encode = msgspec.msgpack.Encoder().encode
ENGINE_PART = 255
"""Pseudo table ID under which a snapshot stores the engine's state."""

USERS_PART, KEYS_PART, OWNERS_PART = 254, 253, 252
"""Snapshot IDs of the user, token and row ownership tables."""


class SnapshotError(Exception):
    """A snapshot could not be decoded or has the wrong digest. The state is unchanged."""


class UnsupportedCommandError(Exception):
    """A log contains a command that this version of the application cannot decode."""


_OTHER_VERSION_HINT: Final = "use the version that wrote the data to export it (see CHANGELOG.md)"

NOT_EVERYWHERE: Final = (MemoryError, RecursionError, OSError)
"""Exceptions that may occur on only some replicas. They stop the node, which would otherwise diverge."""


class _NoRoom(Exception):
    """An operation would grow the state although a quota is exhausted."""


class _Forbidden(Exception):
    """The user lacks a permission that the operation requires."""


class ReplicatedState:
    """The application state, sessions and users, identical on all replicas after the same commands.

    An application exception occurs on every replica alike. The operation is rolled back and rejected, and the node
    keeps running.

    To keep the state quota deterministic, it is checked at fixed points: at each multiple of `Limits.shards`, or at
    barriers. The state can therefore overshoot by `STATE_QUOTA_OVERSHOOT_MIB`, or by about a second of writes while a
    barrier is decided. After that, operations that would grow it are rejected. `QuotaTracker` enforces per-user quotas.

    Args:
        application: The application to run.
        session_ttl_slots: Number of idle slots after which a session expires.
        is_ordered: Whether all replicas apply commands in the same total order. If not, session age is measured in
            generations.
        state_quota_mib: Limit on `Application.size`, or None for the default. It must be the same on all replicas.
        limits: Resource limits.
    """

    def __init__(
        self,
        application: Application,
        session_expiry_slots: int,
        *,
        is_ordered: bool = True,
        state_mib: float | None = None,
        limits: Limits = LIMITS,
    ) -> None:
        self.application = application
        self.limits = limits
        self.is_ordered = is_ordered
        outcome_type: Any = application.result_type
        kind = request_type(application.op_type, application.series_type) | Seal | UserChange | None
        if application.series_type is not None:
            # Batches support neither timestamps nor subscriptions.
            assert not (application.stamps or application.event_type)
            outcome_type |= bytes
        self._plain = self._without_stamp if application.stamps else None
        self.sessions = Sessions(
            outcome_type, session_expiry_slots, in_generations=not is_ordered, plain=self._plain, limits=limits
        )
        self.users = Users()
        self._rights = Rights(application, self.users)
        self._size_max = int((state_mib or limits.state_mib) * 2**20)
        self.owners = Owners(self.users.table, self._size_max // 2, is_ordered=is_ordered)
        self.applied: Slot = NO_SLOT
        """The slot up to which all commands have been applied."""
        if not is_ordered:
            kind |= Barrier
        self.decoder: msgspec.msgpack.Decoder[list[Command[Any] | Series[Any] | None]] = msgspec.msgpack.Decoder(
            list[kind]  # type: ignore[valid-type]
        )
        """Decoder for a run that has been passed through `wrap_in_array`."""
        self.commands_applied = 0
        self.duplicates = 0
        self.noops = 0
        self.engine_part = b""
        """The engine state from the last installed snapshot."""
        self.epoch = 0
        """Number of reconfigurations so far."""
        self.seal: Seal | None = None
        """The command that ended the epoch, if any. Nothing more is applied until the next epoch starts."""
        self._since_barrier = 0
        self.is_full = False
        """Whether the state quota is exhausted."""
        self.snapshot_bytes = 0
        """Size of the last installed snapshot."""
        self.from_snapshot = 0
        """Slots skipped by snapshots. With `commands_applied`, `duplicates` and `noops`, it sums to `applied + 1`."""
        self._series: tuple[bool, int] | None = None  # (is new, remaining slots) of the current batch.
        self.is_awaited: Callable[[int], bool] = lambda client: True
        """Predicate for whether a client awaits its reply on this node. Other clients' logged reads are skipped."""
        self._notes: list[Note] = []  # Rows modified by the current operation.
        for table in application.tables():
            table.notes = self._notes
            table.part_rows = limits.part_rows
        self.failures: list[ApplicationFailed] = []
        """Application exceptions that have not been reported yet. The consumer clears the list."""

    def apply(self, slot: Slot, commands: Sequence[Command[Any] | Series[Any] | None]) -> list[Any]:
        """Apply the commands of consecutive slots.

        Args:
            slot: The first slot, which must be `applied + 1`.
            commands: The decoded commands, with None for a no-op.

        Returns:
            One entry per command: the result, a `Rejection`, or the encoded results of a batch. It is None for no-ops,
            internal commands and reads that no local client awaits. The list ends early at a reconfiguration.
        """
        assert slot == self.applied + 1, f"slot {slot} is not the next after {self.applied}"
        if not self.is_ordered:
            return self._apply_in_generations(commands)
        claim, execute, read_types = self.sessions.claim, self._executor(), self.application.read_types
        plain, notes = self._plain, self._notes
        due = slot + -slot % self.limits.shards
        claimed = 0
        results: list[Any] = []
        rest = iter(commands)
        for command in rest:
            if slot == due:
                self._look_around(slot)
                execute = self._executor()
                due += self.limits.shards
            if type(command) is Command:
                op = command.op
                answers = None if type(op) in read_types else claim(slot, command)
                if answers is None:
                    result = self._apply_carefully(slot, command)
                else:
                    mark = crc32(_encode(op if plain is None else plain(op)))
                    try:
                        result = execute(op, command.client)
                        answers[command.seq] = mark, result
                    except Exception as error:
                        kept = self._fail(slot, command, error)
                        answers[command.seq] = mark, kept
                        result = self._rights.told(command, KEPT[kept])
                    if notes:
                        notes.clear()
                    claimed += 1
                self._series = None
                results.append(result)
            elif command is None:
                if self._series is None:
                    self.noops += 1
                else:
                    self._count_series_slots(self._series, 1)
                results.append(None)
            elif isinstance(command, Seal):
                results.append(self._apply_seal(command))
                if self.seal is not None:
                    slot += 1
                    break
            elif isinstance(command, UserChange):
                results.append(self._change_users(command))
                execute = self._executor()
            else:
                assert type(command) is Series
                results.append(self._apply_series(slot, command))
                noops = commands[len(results) : len(results) + len(command.ops) - 1]
                if noops.count(None) == len(noops):  # Fast path: skip the batch's padding in one step.
                    results += islice(rest, len(noops))
                    self._pass_over(slot + 1, len(noops))
                    execute = self._executor()
                    slot += len(noops)
                    due = slot + 1 + -(slot + 1) % self.limits.shards
            slot += 1
        self.applied = slot - 1
        self.commands_applied += claimed
        return results

    def decode_run(self, slot: Slot, count: int, body: bytes) -> list[Command[Any] | Series[Any] | None]:
        """Decode the `count` decided commands that start at `slot`.

        Raises:
            UnsupportedCommandError: A command is not an operation of this application.
        """
        try:
            return self.decoder.decode(array_of(body, count))
        except msgspec.DecodeError as error:
            raise UnsupportedCommandError(
                f"the commands decided from slot {slot} on cannot be read: this version of {self.application.name} "
                f"does not support one of them ({error}); {_OTHER_VERSION_HINT}"
            ) from error

    def read(self, op: Any, client: int, date_ms: Callable[[], int]) -> Any:
        """Execute a read against the applied state. Return a `Rejection` if it is forbidden or raises."""
        try:
            if self._plain is not None:
                op = self.application.stamp(op, date_ms())
            if client > CLIENT_ID_MAX and not self.users.may(user_of(client), self.application.needs(op)):
                return self._rights.refusal((op,))
            result = self.application.apply(op, client)
            assert not self._notes, "a read has written"
            return result if client <= CLIENT_ID_MAX else self._rights.shown(user_of(client), op, result)
        except Exception as error:
            _be_sure(error)
            if self._notes:
                undo(self._notes)
                self.application.derive()
            self.failures.append(ApplicationFailed("read", failure_text(error, op)))
            return FAILED

    def _apply_carefully(self, stamp: Slot, command: Command[Any]) -> Any:
        """Apply a command that may be a duplicate, the first of its session, or an uncached read."""
        result = self.sessions.find(command)
        if result is not None:
            self.duplicates += 1
            return self._rights.told(command, result)
        self.commands_applied += 1
        is_kept = type(command.op) not in self.application.read_types
        if not is_kept and not self.is_awaited(command.client):
            return None
        try:
            result = kept = self._executor()(command.op, command.client)
        except Exception as error:
            kept = self._fail(stamp, command, error)
            result = self._rights.told(command, KEPT[kept])
        self._notes.clear()
        if is_kept:
            self.sessions.store(stamp, command, kept)
        return result

    def _apply_series(self, slot: Slot, series: Series[Any]) -> Any:
        """Apply all operations of a batch at its first slot."""
        outcome = self._rights.told(series, self.sessions.find(series))
        if outcome is None and series.ack != series.seq:
            outcome = Refusal("window")
        is_new = outcome is None
        kept: Any
        if is_new:
            try:
                user, needs = user_of(series.client), self.application.needs
                if user and not self.users.may(user, {right for op in series.ops for right in needs(op)}):
                    raise _Forbidden
                if self._has_no_room(user) and any(map(self.application.adds, series.ops)):
                    raise _NoRoom
                outcome = kept = _encode(self._rights.execute_series(user, series))
                self.owners.note(user, self._notes)
            except Exception as error:
                place = kept = self._fail(slot, series, error)
                outcome = self._rights.told(series, KEPT[place])
            self._notes.clear()
            self.sessions.store(slot, series, kept)
        self._series = is_new, len(series.ops)
        self._count_series_slots(self._series, 1)
        return outcome

    def _apply_seal(self, seal: Seal) -> None:
        self._series = None
        self.noops += 1
        if seal.epoch == self.epoch:
            self.seal = seal

    def _change_users(self, change: UserChange) -> None:
        self._series = None
        self.noops += 1
        if change.kind != "weigh":
            self.users.apply(change)
        self.owners.weigh(self.users.called(change.name))

    def _executor(self) -> Callable[[Any, int], Any]:
        """Return the function that executes operations. It is valid until the quota status or the users change."""
        return self._execute_if_allowed if self.is_full or self.users.are_there else self.application.apply

    def _execute_if_allowed(self, op: Any, client: int) -> Any:
        user = user_of(client)
        if user and not self.users.may(user, self.application.needs(op)):
            raise _Forbidden
        if self._has_no_room(user) and self.application.adds(op):
            raise _NoRoom
        result = self.application.apply(op, client)
        if self._notes:
            self.owners.note(user, self._notes)
        return self._rights.shown(user, op, result) if user else result

    def _has_no_room(self, user: int) -> bool:
        """Return whether the state quota or the user's quota is exhausted."""
        return self.is_full or (user > 0 and self.owners.is_full(user))

    def _look_around(self, slot: Slot) -> None:
        """Expire sessions and check the state quota. All replicas do this at the same slots."""
        self.sessions.expire(slot)
        self._weigh()

    def _weigh(self) -> None:
        is_full = self._is_too_large()
        if is_full is not self.is_full:
            self.is_full = is_full
            self.sessions.note_full(is_full)

    def _is_too_large(self) -> bool:
        try:
            return self.application.size() > self._size_max
        except Exception as error:
            _be_sure(error)
            if not self.failures:
                self.failures.append(ApplicationFailed("apply", failure_text(error, "how large the state is")))
            return self.is_full

    def _fail(self, slot: Slot, command: Command[Any] | Series[Any], error: Exception) -> int:
        """Roll back a failed operation and return the index of its rejection in `CACHED_REJECTIONS`."""
        if isinstance(error, _NoRoom):
            return 1
        if isinstance(error, _Forbidden):
            return 2
        _be_sure(error)
        undo(self._notes)
        self.application.derive()
        self.failures.append(ApplicationFailed("apply", failure_text(error, command)))
        return 0

    def _without_stamp(self, op: Any) -> Any:
        """Zero the timestamp of `op`, so that retries have the same checksum."""
        try:
            return self.application.stamp(op, 0)
        except Exception as error:
            _be_sure(error)
            return op

    def _pass_over(self, slot: Slot, count: int) -> None:
        """Account for `count` padding slots of a batch, running any maintenance that is due in them."""
        if count:
            assert self._series is not None
            self._count_series_slots(self._series, count)
            for due in range(slot + -slot % self.limits.shards, slot + count, self.limits.shards):
                self._look_around(Slot(due))

    def _count_series_slots(self, series: tuple[bool, int], count: int) -> None:
        is_new, slots = series
        if is_new:
            self.commands_applied += count
        else:
            self.duplicates += count
        self._series = (is_new, slots - count) if slots > count else None

    def _apply_in_generations(self, commands: Sequence[Command[Any] | Series[Any] | None]) -> list[Any]:
        """Apply commands without letting the replicated state depend on slots, which differ between replicas."""
        sessions = self.sessions
        results: list[Any] = []
        for command in commands:
            result: Any = None
            if command is None:
                if self._series is None:
                    self.noops += 1
                else:
                    self._count_series_slots(self._series, 1)
            elif isinstance(command, Barrier):
                self.noops += 1
                self._since_barrier = 0
                sessions.end_generation(command.oldest, self.applied + len(results))
                self.owners.weigh()
                self._weigh()
            elif isinstance(command, Seal):
                results.append(self._apply_seal(command))
                if self.seal is not None:
                    break
                continue
            elif isinstance(command, UserChange):
                self._change_users(command)
            elif type(command) is Series:
                result = self._apply_series(Slot(sessions.generation), command)
            else:
                self._series = None
                result = self._apply_carefully(Slot(sessions.generation), command)
            results.append(result)
        self._since_barrier += len(results)
        self.applied += len(results)
        return results

    def pass_seal(self, seal: Seal) -> None:
        """Convert the state after a reconfiguration into the initial state of the next epoch."""
        self.application.format = seal.format
        self.engine_part = b""
        if not self.is_ordered:
            self.from_snapshot += seal.position - self.applied
            self.applied = seal.position

    def begin(self, epoch: int) -> None:
        """Resume applying commands in `epoch`."""
        self.epoch, self.seal = epoch, None

    @property
    def birth(self) -> int:
        """The value of `Command.session_start` for a session created now."""
        return self.applied if self.is_ordered else self.sessions.generation

    @property
    def wants_barrier(self) -> bool:
        """Whether a barrier should be proposed, to sweep sessions or update the quota status."""
        if self.is_ordered:
            return False
        has_changed = self._is_too_large() is not self.is_full
        return self._since_barrier >= self.sessions.step_slots or self.sessions.wants_barrier or has_changed

    @property
    def barrier(self) -> bytes:
        """The encoded barrier that this replica would propose."""
        return msgspec.msgpack.encode(Barrier(self.sessions.oldest))

    @property
    def wants_weighing(self) -> bool:
        """Whether `RECOMPUTE_USAGE` should be proposed because a user's usage has crossed the quota."""
        return not self.is_ordered and bool(self.owners.misjudged())

    def tables(self) -> dict[int, Parts[Any, Any]]:
        """Return the session, application and user tables, keyed by their IDs in snapshots."""
        own: dict[int, Parts[Any, Any]] = {USERS_PART: self.users.table, KEYS_PART: self.users.keys}
        own[OWNERS_PART] = self.owners.table
        return {**dict(enumerate((self.sessions.table, *self.application.tables()))), **own}

    def photograph(self) -> "Picture":
        """Start a copy-on-write snapshot of the state as of slot `applied`."""
        return Picture(self)

    def install(self, slot: Slot, pieces: Sequence[bytes], digest: str) -> None:
        """Atomically replace the state with a snapshot.

        Raises:
            SnapshotError: The chunks cannot be decoded or do not match `digest`.
        """
        assembly = Assembly(self, slot)
        for piece in pieces:
            assembly.add(piece)
        assembly.check(digest)
        self.take_over(assembly)

    def take_over(self, assembly: "Assembly") -> None:
        """Replace the state with the contents of a loader whose snapshot has been verified."""
        for number, table in self.tables().items():
            table.take_over(assembly.tables[number])
        self.application.derive()
        self.users.take_over()
        self.owners.derive()
        self.is_full = self.sessions.is_full
        self.snapshot_bytes = assembly.size
        self.from_snapshot += assembly.slot - self.applied
        self._series = None
        self.applied = assembly.slot
        self.engine_part = assembly.engine_part


class Assembly:
    """Incremental deserializer that loads snapshot chunks into new tables without retaining the chunks."""

    def __init__(self, state: ReplicatedState, slot: Slot) -> None:
        self.slot = slot
        self.tables = {number: table.like() for number, table in state.tables().items()}
        self.digest = ""
        """Digest of the snapshot, set by `verify`."""
        self.size = 0
        """Total size of the chunks in bytes."""
        self._hashes = StateDigest(slot)
        self._engine_parts: list[bytes] = []
        self._error: Exception | None = None  # First error from loading a row.

    def add(self, piece: bytes) -> None:
        """Load the next chunk.

        Raises:
            SnapshotError: The chunk is malformed.
        """
        try:
            parts = _decode_piece(piece)
        except _MALFORMED as error:
            raise self._does_not_decode(error) from error
        self.size += len(piece)
        self._hashes.add(parts)
        try:
            for index, count, body in parts:
                if index == ENGINE_PART:
                    self._engine_parts.append(body)
                elif self._error is None:
                    if index not in self.tables:
                        raise ValueError(f"this version does not support table {index}; {_OTHER_VERSION_HINT}")
                    self.tables[index].load((count, body))
        except (*_MALFORMED, KeyError) as error:
            self._error = error  # Deferred, since the digest distinguishes corruption from incompatibility.

    def check(self, digest: str) -> None:
        """Validate the snapshot after all chunks have been added.

        Raises:
            SnapshotError: The digest does not match, or a row could not be loaded.
        """
        self.digest = self._hashes.digest()
        if self.digest != digest:
            raise SnapshotError(f"the snapshot of slot {self.slot} does not have digest {digest}")
        if self._error is not None:
            raise self._does_not_decode(self._error) from self._error

    @property
    def engine_part(self) -> bytes:
        """The engine state in the snapshot, or empty bytes if there is none."""
        return b"".join(self._engine_parts)

    def _does_not_decode(self, error: Exception) -> SnapshotError:
        return SnapshotError(f"the snapshot of slot {self.slot} does not decode: {error}")


class Picture:
    """Incremental serializer for the replicated state as of one slot.

    It reads copy-on-write views of the tables, so the node can keep applying commands. Call `next_chunk` until it
    returns None, then call `digest`.
    """

    def __init__(self, state: ReplicatedState) -> None:
        self.slot = state.applied
        self._piece_bytes = state.limits.piece_bytes
        self._tables = [(index, table.freeze()) for index, table in state.tables().items()]
        self._hashes = StateDigest(self.slot)
        self._engine_part = b""

    def add_engine_part(self, part: bytes) -> None:
        """Include the engine's state ahead of the tables. Call this before the first `next_chunk`."""
        self._engine_part = part

    def next_piece(self) -> bytes | None:
        """Serialize and return the next chunk, or None when the snapshot is complete.

        A chunk takes a few milliseconds. Smaller chunks would prolong the snapshot, during which writes are slower.
        """
        parts: list[_Part] = []
        size = 0
        if self._engine_part:
            body, self._engine_part = self._engine_part[: self._piece_bytes], self._engine_part[self._piece_bytes :]
            parts.append((ENGINE_PART, 0, body))
            size = len(body)
        while self._tables and size < self._piece_bytes:
            index, photograph = self._tables[0]
            some: list[Rows] = []
            for rows in photograph:
                some.append(rows)
                size += len(rows[1])
                if size >= self._piece_bytes:
                    break
            else:
                del self._tables[0]
            if some:
                parts.append((index, sum([count for count, _ in some]), b"".join([body for _, body in some])))
        if not parts:
            return None
        self._hashes.add(parts)
        return msgspec.msgpack.encode(parts)

    def digest(self) -> str:
        """Return the snapshot's digest. This is valid only after `next_chunk` has returned None."""
        assert not self._tables
        return self._hashes.digest()


class StateDigest:
    """Incremental state hash that is independent of chunk boundaries."""

    def __init__(self, slot: Slot) -> None:
        self._slot = slot
        self._hashes: dict[int, hashlib._Hash] = {}  # By table ID.

    def add(self, parts: "list[_Part]") -> None:
        """Hash the sections of a decoded chunk."""
        for index, _, body in parts:
            self._hashes.setdefault(index, hashlib.sha256()).update(body)

    def add_piece(self, piece: bytes) -> None:
        """Decode and hash a chunk.

        Raises:
            SnapshotError: The chunk is malformed.
        """
        try:
            self.add(_decode_piece(piece))
        except _MALFORMED as error:
            raise SnapshotError(f"a piece of the snapshot of slot {self._slot} does not decode: {error}") from error

    def digest(self) -> str:
        """Return the hex SHA-256 digest of the slot and all sections added so far."""
        whole = hashlib.sha256(self._slot.to_bytes(8, "big", signed=True))
        for index, one in sorted(self._hashes.items()):
            whole.update(bytes([index]) + one.digest())
        return whole.hexdigest()


def digest_of(slot: Slot, pieces: Sequence[bytes]) -> str:
    """Compute the digest of a serialized snapshot.

    Raises:
        SnapshotError: A chunk is malformed.
    """
    digest = StateDigest(slot)
    for piece in pieces:
        digest.add_piece(piece)
    return digest.digest()


def pieces_of(state: ReplicatedState) -> Iterator[bytes]:
    """Yield all chunks of a new snapshot of `state`."""
    picture = state.photograph()
    while (piece := picture.next_piece()) is not None:
        yield piece


def replay(state: ReplicatedState, slot: Slot, count: int, body: bytes, last: Slot | None = None) -> None:
    """Apply the unapplied part of a stored run, stopping after a reconfiguration or after `last_slot`."""
    first = Slot(state.applied + 1)
    if state.seal is None and slot + count > first:
        assert slot <= first, f"slot {first} is missing"
        stop = None if last is None else last + 1 - slot
        state.apply(first, state.decode_run(slot, count, body)[first - slot : stop])
        state.failures.clear()


def _be_sure(error: Exception) -> None:
    """Re-raise `error` if it may not occur on every replica."""
    if isinstance(error, NOT_EVERYWHERE):
        raise error


def is_refusal(result: Any) -> bool:
    """Return whether `result` is a `Rejection` rather than an application result."""
    return type(result) is Refusal


_Part = tuple[Annotated[int, Meta(ge=0, le=255)], Annotated[int, Meta(ge=0, lt=2**32)], bytes]
"""A chunk section: `(table ID, row count, encoded rows)` or `(ENGINE_STATE_ID, 0, data)`."""

_MALFORMED = (msgspec.DecodeError, ValueError, RecursionError)
"""Exceptions caused by malformed data: wrong types, invalid UTF-8, excessive nesting or unsorted rows."""


def _decode_piece(piece: bytes) -> list[_Part]:
    return msgspec.msgpack.decode(piece, type=list[_Part])
