"""The replicated state: sessions and application, fed with decided commands in log order, and its pictures."""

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
"""Stands in place of a table's number for what the engine puts into a snapshot."""

USERS_PART, KEYS_PART, OWNERS_PART = 254, 253, 252
"""The numbers of the table of users, of what lets them in, and of what is theirs."""


class SnapshotError(Exception):
    """A snapshot's pieces do not decode or do not have the digest that they should have. Nothing was installed."""


class UnsupportedCommandError(Exception):
    """A log contains a command that this version of the application cannot decode."""


_OTHER_VERSION_HINT: Final = "use the version that wrote the data to export it (see CHANGELOG.md)"

NOT_EVERYWHERE: Final = (MemoryError, RecursionError, OSError)
"""What an application may meet at one replica and not at another: how much memory and stack there is, files. The node
must end rather than differ from the others."""


class _NoRoom(Exception):
    """The state is full, and an operation would add to it."""


class _Forbidden(Exception):
    """The user who asks has no right to this."""


class ReplicatedState:
    """What every replica holds alike after the same slots: EQ and XO of docs/fault-injection.md.

    An application that raises has a mistake, and every replica makes the same. So what the operation has written is
    undone, and its client is told the same refusal everywhere; no process ends.

    The state has a quota, and all replicas find alike that it is full: they look at the same places of the log, each
    multiple of `Limits.shards`, or at barriers. So it may grow beyond by what so many commands add (STATE_EXCESS_MIB),
    or what is written until a barrier is decided, a second or so. From then on what would add to it is refused. So
    it is for a user who has more in it than is his: see `Owners`.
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
        """`is_ordered`: all replicas apply all commands in one order. Otherwise sessions are counted in generations.
        `state_mib`: the quota, see `Application.size`; equal at all replicas."""
        self.application = application
        self.limits = limits
        self.is_ordered = is_ordered
        outcome_type: Any = application.result_type
        kind = request_type(application.op_type, application.series_type) | Seal | UserChange | None
        if application.series_type is not None:
            assert not (application.stamps or application.event_type)  # nobody looks into a series for those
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
        """Every slot up to here is applied; never goes down."""
        if not is_ordered:
            kind |= Barrier  # it looks like a command that no client waits for
        self.decoder: msgspec.msgpack.Decoder[list[Command[Any] | Series[Any] | None]] = msgspec.msgpack.Decoder(
            list[kind]  # type: ignore[valid-type]
        )
        """Decodes a run (see `paxos_twisted.protocol.command.array_of`)."""
        self.commands_applied = 0
        self.duplicates = 0
        self.noops = 0
        self.engine_part = b""
        """What the engine had put into the snapshot that was installed last."""
        self.epoch = 0
        """How often the members have changed."""
        self.seal: Seal | None = None
        """What has ended the epoch; nothing is applied any more."""
        self._since_barrier = 0
        self.is_full = False
        """The application's state is as large as it may become."""
        self.snapshot_bytes = 0
        """Length of the snapshot that was installed last."""
        self.from_snapshot = 0
        """Slots whose effect came with a snapshot. The four together are always `applied` + 1."""
        self._series: tuple[bool, int] | None = None  # the last one: applied as new, and slots that are still to come
        self.is_awaited: Callable[[int], bool] = lambda client: True
        """Whether anybody here wants to know what a client is answered. Reads of the others are not executed: they take
        long, change nothing, and the answer of one replica is enough."""
        self._notes: list[Note] = []  # what the operation that is being executed has changed
        for table in application.tables():
            table.notes = self._notes
            table.part_rows = limits.part_rows
        self.failures: list[ApplicationFailed] = []
        """Operations at which the application failed. Whoever reads them clears them."""

    def apply(self, slot: Slot, commands: Sequence[Command[Any] | Series[Any] | None]) -> list[Any]:
        """Apply the commands of consecutive slots from `slot` = `applied` + 1 on.

        Returns:
            For each command its result, or a `Refusal` by the session table, or None for a no-op, or for a read that
            nobody here waits for; for a series the encoded list of its results. Nothing for what stands behind a seal.
        """
        assert slot == self.applied + 1, f"slot {slot} is not the next after {self.applied}"
        if not self.is_ordered:
            return self._apply_in_generations(commands)
        claim, execute, read_types = self.sessions.claim, self._executor(), self.application.read_types
        plain, notes = self._plain, self._notes
        due = slot + -slot % self.limits.shards  # the next slot at which sessions may expire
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
                if noops.count(None) == len(noops):  # as it came, all at once; pieces of a series go the long way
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
        """What `op`, which only reads, gives after slot `applied`; a Refusal, if the application fails at it."""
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
        """One command, which may be a repetition, a session's first, or a read that is not kept."""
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
        """All operations at once. The slots behind this one, which hold no-ops, count for them."""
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
        """What executes operations until the state is full, or users change."""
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
        """Whether the state is full, or the user's part of it."""
        return self.is_full or (user > 0 and self.owners.is_full(user))

    def _look_around(self, slot: Slot) -> None:
        """At certain places of the log: which sessions have expired, and whether the state is full."""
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
        """Undo what the application had done when it raised. Returns the place of the refusal in KEPT."""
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
        """A repetition may have been stamped anew."""
        try:
            return self.application.stamp(op, 0)
        except Exception as error:
            _be_sure(error)
            return op

    def _pass_over(self, slot: Slot, count: int) -> None:
        """Slots of a series behind its first one."""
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
        """The same where positions differ between replicas: nothing that they share may depend on one."""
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
        """Make of the state after `seal` what the next epoch begins with."""
        self.application.format = seal.format
        self.engine_part = b""
        if not self.is_ordered:
            self.from_snapshot += seal.position - self.applied
            self.applied = seal.position

    def begin(self, epoch: int) -> None:
        """Apply commands again: those of this epoch."""
        self.epoch, self.seal = epoch, None

    @property
    def birth(self) -> int:
        """What a client that chooses its id now takes for the birth of its session."""
        return self.applied if self.is_ordered else self.sessions.generation

    @property
    def wants_barrier(self) -> bool:
        """A generation of sessions should end: somebody should propose a barrier."""
        if self.is_ordered:
            return False
        has_changed = self._is_too_large() is not self.is_full
        return self._since_barrier >= self.sessions.step_slots or self.sessions.wants_barrier or has_changed

    @property
    def barrier(self) -> bytes:
        """The command that this replica would propose for that."""
        return msgspec.msgpack.encode(Barrier(self.sessions.oldest))

    @property
    def wants_weighing(self) -> bool:
        """A user has filled his part of the state, or has room again: somebody should propose `WEIGH`."""
        return not self.is_ordered and bool(self.owners.misjudged())

    def tables(self) -> dict[int, Parts[Any, Any]]:
        """By the numbers that they have in snapshots: the sessions, the application's tables, the users."""
        own: dict[int, Parts[Any, Any]] = {USERS_PART: self.users.table, KEYS_PART: self.users.keys}
        own[OWNERS_PART] = self.owners.table
        return {**dict(enumerate((self.sessions.table, *self.application.tables()))), **own}

    def photograph(self) -> "Picture":
        """Start a picture of the state after slot `applied`."""
        return Picture(self)

    def install(self, slot: Slot, pieces: Sequence[bytes], digest: str) -> None:
        """Replace the whole state by a snapshot, or raise and leave it as it was.

        Raises:
            SnapshotError: the pieces do not decode, or do not have this digest.
        """
        assembly = Assembly(self, slot)
        for piece in pieces:
            assembly.add(piece)
        assembly.check(digest)
        self.take_over(assembly)

    def take_over(self, assembly: "Assembly") -> None:
        """Replace the whole state by one that was put together, and checked."""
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
    """A state that is put together from the pieces of a snapshot, one after the other: nobody has to keep them."""

    def __init__(self, state: ReplicatedState, slot: Slot) -> None:
        self.slot = slot
        self.tables = {number: table.like() for number, table in state.tables().items()}
        self.digest = ""
        """Of all pieces, once `check` was called."""
        self.size = 0
        """Bytes of the pieces."""
        self._hashes = StateDigest(slot)
        self._engine_parts: list[bytes] = []
        self._error: Exception | None = None  # the first that a row has led to

    def add(self, piece: bytes) -> None:
        """The next piece.

        Raises:
            SnapshotError: it is none.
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
            self._error = error  # damaged, or made by somebody who is wrong: the digest will tell

    def check(self, digest: str) -> None:
        """All pieces were added: they must decode, and have this digest.

        Raises:
            SnapshotError: they do not.
        """
        self.digest = self._hashes.digest()
        if self.digest != digest:
            raise SnapshotError(f"the snapshot of slot {self.slot} does not have digest {digest}")
        if self._error is not None:
            raise self._does_not_decode(self._error) from self._error

    @property
    def engine_part(self) -> bytes:
        """What the engine has put into the snapshot; empty when it has nothing of its own there."""
        return b"".join(self._engine_parts)

    def _does_not_decode(self, error: Exception) -> SnapshotError:
        return SnapshotError(f"the snapshot of slot {self.slot} does not decode: {error}")


class Picture:
    """The state after one slot, as pieces for a snapshot and as a digest. Taken a little at a time."""

    def __init__(self, state: ReplicatedState) -> None:
        self.slot = state.applied
        self._piece_bytes = state.limits.piece_bytes
        self._tables = [(index, table.freeze()) for index, table in state.tables().items()]
        self._hashes = StateDigest(self.slot)
        self._engine_part = b""

    def add_engine_part(self, part: bytes) -> None:
        """Put what belongs to the engine before the state. Called at once after the picture was started."""
        self._engine_part = part

    def next_piece(self) -> bytes | None:
        """Encode some further rows and return them as one piece; None after the last.

        As much as takes a few milliseconds at most, but not less: while a picture is being taken, writes cost more.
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
        """The digest, once `next_piece` has returned None."""
        assert not self._tables
        return self._hashes.digest()


class StateDigest:
    """The digest of a state, however its rows are spread over pieces."""

    def __init__(self, slot: Slot) -> None:
        self._slot = slot
        self._hashes: dict[int, hashlib._Hash] = {}  # of each table's rows

    def add(self, parts: "list[_Part]") -> None:
        """The next rows."""
        for index, _, body in parts:
            self._hashes.setdefault(index, hashlib.sha256()).update(body)

    def add_piece(self, piece: bytes) -> None:
        """The next piece of a snapshot.

        Raises:
            SnapshotError: it does not decode.
        """
        try:
            self.add(_decode_piece(piece))
        except _MALFORMED as error:
            raise SnapshotError(f"a piece of the snapshot of slot {self._slot} does not decode: {error}") from error

    def digest(self) -> str:
        """Of all that was added."""
        whole = hashlib.sha256(self._slot.to_bytes(8, "big", signed=True))
        for index, one in sorted(self._hashes.items()):
            whole.update(bytes([index]) + one.digest())
        return whole.hexdigest()


def digest_of(slot: Slot, pieces: Sequence[bytes]) -> str:
    """The digest that `Picture.digest` gives for these pieces.

    Raises:
        SnapshotError: a piece does not decode.
    """
    digest = StateDigest(slot)
    for piece in pieces:
        digest.add_piece(piece)
    return digest.digest()


def pieces_of(state: ReplicatedState) -> Iterator[bytes]:
    """All pieces of a picture of `state`, taken at once."""
    picture = state.photograph()
    while (piece := picture.next_piece()) is not None:
        yield piece


def replay(state: ReplicatedState, slot: Slot, count: int, body: bytes, last: Slot | None = None) -> None:
    """Apply what the state lacks of a run that was applied before, or elsewhere: up to a seal, or to slot `last`."""
    first = Slot(state.applied + 1)
    if state.seal is None and slot + count > first:
        assert slot <= first, f"slot {first} is missing"
        stop = None if last is None else last + 1 - slot
        state.apply(first, state.decode_run(slot, count, body)[first - slot : stop])
        state.failures.clear()


def _be_sure(error: Exception) -> None:
    """Raise it again, unless every replica meets it."""
    if isinstance(error, NOT_EVERYWHERE):
        raise error


def is_refusal(result: Any) -> bool:
    """Whether a result is the session table's refusal instead of the application's answer."""
    return type(result) is Refusal


_Part = tuple[Annotated[int, Meta(ge=0, le=255)], Annotated[int, Meta(ge=0, lt=2**32)], bytes]
"""Number of a table, and rows of it; or ENGINE_PART, 0, and some bytes."""

_MALFORMED = (msgspec.DecodeError, ValueError, RecursionError)
"""What msgspec raises for bytes that are not of the type asked for, also for bad text and deep nesting; and what tables
say of rows that are not in order."""


def _decode_piece(piece: bytes) -> list[_Part]:
    return msgspec.msgpack.decode(piece, type=list[_Part])
