"""Exactly once: what each client has been answered, as part of the replicated state. [Raft dissertation, 6.3]

A command may be decided in two slots (a retry at a new leader while the old Accept survives), so the check is made when
a command is applied, on state that all replicas share.

A session is opened by its first command and takes no slot of its own. It goes when it has been silent for
`expiry_slots`, or when its part of the table is full:

- of sessions: then one goes of the user who has most, and where there is one user only (or all is in clear text) the
  one that was silent for longest *of the younger half*. Anybody can open a hundred thousand
  sessions in seconds, but nobody can have opened them long ago: clients that were there before keep their answers, and
  so do those that came later and have asked again.
- of answers, in bytes: then one goes of the user who holds most: the one that was silent for longest of those that
  hold more than half an equal share.

How do we tell the late retry of an expired session (which must be refused) from the first command of a new one (which
must be applied)? By its `birth`, a log position from before the session's first command:

1. An expired session was last active at some slot L. Its birth is below L.
2. When it goes, the shard's `horizon` becomes at least L.
3. An unknown client with birth < horizon may have been there before: it is refused. Its command was not applied here.
4. A client that chooses its id now has birth = now, above every horizon of sessions that were silent for long.

Where replicas apply commands in different orders (only those that interfere have one order), positions say nothing that
all share. There a *generation* takes the place of the slot: the number of barriers applied so far. A barrier is a
logged command that interferes with everything, so all replicas have applied the same commands before it. Sessions are
stamped with generations, go at barriers only, and leave a horizon one above their last generation, so that a birth in
that very generation counts as "may have been there before", too. Generations say nothing of time:
whoever opens many sessions makes them short. So the replica that proposes a barrier says which of them have expired, by
its own count of slots.

A number belongs to one operation: beside each answer stands the checksum of what was asked (`mark`), and whoever uses
the number for something else is told so, instead of getting the answer to another question. An operation that failed
(see `ReplicatedState`) has a number for an answer (see KEPT), so that a copy that is decided later cannot succeed.

Most sessions belong to clients that are gone. Their answers are kept *packed*, as the bytes that snapshots want anyway,
until such a client speaks again: a hundred answers need a tenth of the memory then.
"""

from collections import Counter, deque
from collections.abc import Callable
from itertools import islice
from typing import Any, Final, Generic, Self, TypeVar
from zlib import crc32

import msgspec

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.protocol.command import Command, Refusal, Series
from paxos_twisted.statemachine.table import Parts, Rows
from paxos_twisted.statemachine.users import giving_way, user_of

Result = TypeVar("Result")

_encode = msgspec.msgpack.Encoder().encode

EXPIRY_STEPS = 8
"""So many barriers are asked for within the slots after which a session expires."""

ANSWERS_ADDED_MAX = 131_072
"""A barrier is also asked for when the sessions keep so many answers more than at the last one."""

PACKED_AFTER = 100_000
"""Slots of silence after which a session is packed, or a hundredth of those after which it expires, if that is less."""


ANSWER_BYTES = 32
"""What an answer counts for that is not packed. (A series counts with its bytes.)"""


class Session(msgspec.Struct, Generic[Result], array_like=True, gc=False):
    """One client's answers that it has not acknowledged yet."""

    since: Slot
    """Slot of the first command."""
    active: Slot
    """Slot of the newest command."""
    low: int
    """Every seq below is acknowledged: its answer is forgotten and a repetition is refused as stale."""
    answers: dict[int, tuple[int, Result | int]]
    """seq -> mark of the operation, and its result or the place of a refusal in KEPT. All with
    low <= seq < low + `Limits.session_window`."""


class PackedSession(msgspec.Struct, array_like=True, gc=False):
    """The session of a client that is silent. It has the same bytes in a snapshot as the `Session` that it was."""

    since: Slot
    active: Slot
    low: int
    answers: msgspec.Raw


FAILED: Final = Refusal("failed")
FORBIDDEN: Final = Refusal("forbidden")
KEPT: Final = (FAILED, Refusal("quota"), FORBIDDEN)
"""Refusals that depend on the state: kept like results, so that a repetition gets the same."""


class SessionTable(Parts[int, Any]):
    """Sessions by client, in `shards` parts. Row -1 - i is the horizon of part i: a slot."""

    __slots__ = ("shards",)

    def __init__(self, row_type: Any, shards: int) -> None:
        super().__init__("sessions", row_type, [{} for _ in range(shards)])
        self.shards = shards

    def place_of(self, key: int) -> int:
        """The part in which a row belongs."""
        return (key if key >= 0 else -1 - key) % self.shards

    def writable(self, index: int) -> dict[int, Any]:
        """A part, for writing, now."""
        if self.is_shown[index]:
            self.parts[index] = {client: _copy(row) for client, row in self.parts[index].items()}
            self.is_shown[index] = False
        return self.parts[index]

    def like(self) -> Self:
        """See `Parts.like`."""
        return type(self)(self.row_type, self.shards)

    def load(self, rows: Rows) -> None:
        """See `Parts.load`. They may come in any order."""
        for key, row in self.decode(rows):
            self.parts[self.place_of(key)][key] = row


def _copy(row: Any) -> Any:
    return Session(row.since, row.active, row.low, row.answers.copy()) if type(row) is Session else row


class Sessions:
    """The session table. `find` before a command is applied, `store` after it; or `claim`, if that does."""

    def __init__(
        self,
        result_type: Any,
        expiry_slots: int,
        *,
        in_generations: bool = False,
        plain: Callable[[Any], Any] | None = None,
        limits: Limits = LIMITS,
    ) -> None:
        """`plain`: an operation as its client has sent it; None: all are."""
        self.limits = limits
        self.table = SessionTable(tuple[int, int | Session[result_type]], limits.shards)
        self._answers: msgspec.msgpack.Decoder[dict[int, Any]] = msgspec.msgpack.Decoder(
            dict[int, tuple[int, result_type | int]]
        )
        self._packed_after = min(PACKED_AFTER, expiry_slots // 100)
        self.expiry_slots = expiry_slots
        self.in_generations = in_generations
        """Stamps are generations; `end_generation` is called instead of `expire`."""
        self._plain = plain
        self.opened = 0
        """New sessions that no barrier has made up for."""
        self._answers_added = 0  # since the last barrier, less those that were acknowledged
        self.step_slots = max(expiry_slots // EXPIRY_STEPS, 1)
        self._steps: deque[tuple[int, int]] = deque(maxlen=EXPIRY_STEPS + 1)  # slot, generation; of this replica alone

    def mark_of(self, command: Command[Any] | Series[Any]) -> int:
        """What tells the command's operation from others."""
        if type(command) is Series:
            return ~crc32(_encode(command.ops))  # negative: never that of a single operation
        return crc32(_encode(command.op if self._plain is None else self._plain(command.op)))

    def find(self, command: Command[Any] | Series[Any]) -> Any:
        """Return the first outcome of a repeated command (a result or a Refusal), or None: apply it now."""
        client, seq = command.client, command.seq
        index = client % self.limits.shards
        if command.ack > seq:
            return Refusal("invalid")
        session = self._unpacked(index, client)
        if session is None:
            if command.birth < self.table.parts[index].get(-1 - index, NO_SLOT):
                return Refusal("expired")
            low = command.ack
        else:
            known = session.answers.get(seq)
            if known is not None:
                if known[0] != self.mark_of(command):
                    return Refusal("reused")
                return KEPT[known[1]] if type(known[1]) is int else known[1]
            low = session.low
            if low <= seq < low + self.limits.session_window:
                return None
            if seq < low:
                return Refusal("stale")
            low = max(low, command.ack)
        return Refusal("window") if seq >= low + self.limits.session_window else None

    def store(self, slot: Slot, command: Command[Any] | Series[Any], result: Any) -> None:
        """Remember the result of a command that was just applied in `slot`, for which `find` returned None."""
        client, ack = command.client, command.ack
        kept = self.mark_of(command), result
        index = client % self.limits.shards
        shard = self.table.writable(index)
        session = shard.get(client)
        if session is None:
            if self.in_generations:
                self.opened += 1
            elif self._count(index, shard) >= self.limits.sessions_per_shard:
                # Several at once: to find them takes longer than to let them go.
                for silent in self._youngest(
                    shard, self.limits.sessions_per_shard - max(self.limits.sessions_per_shard // 16, 1)
                ):
                    _evict(shard, index, silent)
            shard[client] = Session(slot, slot, ack, {command.seq: kept})
            return
        session.active = slot
        before = len(session.answers)
        if ack > session.low:
            _forget(session, ack)
        session.answers[command.seq] = kept
        self._answers_added += len(session.answers) - before

    def claim(self, slot: Slot, command: Command[Any]) -> dict[int, tuple[int, Any]] | None:
        """`find` and `store` in one step for the usual case, a new command of a session in use. Returns where its
        mark and result must be put, by its seq; None: nothing was changed, go the long way."""
        client, seq, ack = command.client, command.seq, command.ack
        table, index = self.table, client % self.limits.shards
        session = table.parts[index].get(client)
        if type(session) is not Session:
            return None
        answers: dict[int, tuple[int, Any]] = session.answers
        low = session.low
        if not low <= seq < low + self.limits.session_window or ack > seq or seq in answers:
            return None
        if table.is_shown[index]:
            session = table.writable(index)[client]
            answers = session.answers
        session.active = slot
        if ack > low:
            if ack == low + 1:
                answers.pop(low, None)
                session.low = ack
            else:
                _forget(session, ack)
        return answers

    def expire(self, slot: Slot) -> None:
        """Remove the sessions of some parts that were silent for `expiry_slots`, pack those that have begun to be, and
        remove those that hold too much. Called for each multiple of `shards`."""
        first = slot // self.limits.shards * self.limits.shards_at_once
        for visit in range(first, first + self.limits.shards_at_once):
            self._visit(slot, visit % self.limits.shards)

    def _visit(self, slot: Slot, index: int) -> None:
        oldest = slot - self.expiry_slots
        shard = self.table.parts[index]
        silent = sorted(key for key, row in shard.items() if key >= 0 and row.active < oldest)
        if silent:
            shard = self.table.writable(index)
            for client in silent:
                _evict(shard, index, client)
        _pack(shard, slot - self._packed_after)
        self._lighten(index)

    @property
    def generation(self) -> int:
        """Number of barriers so far. It is part of the table, in a row of its own."""
        return self._common(-1 - self.limits.shards)

    @property
    def is_full(self) -> bool:
        """The application's state may not grow. A row of its own, like the generation."""
        return bool(self._common(-2 - self.limits.shards))

    def end_all(self, slot: Slot) -> None:
        """End every session, as if it had expired: the state after `slot` begins another cluster."""
        horizon = slot + 1 if self.in_generations else slot
        self.table = self.table.like()
        for index, shard in enumerate(self.table.parts):
            shard[-1 - index] = horizon
        if self.in_generations:
            self.table.writable(self.table.place_of(-1 - self.limits.shards))[-1 - self.limits.shards] = horizon

    def note_full(self, is_full: bool) -> None:
        """Change that."""
        key = -2 - self.limits.shards
        shard = self.table.writable(self.table.place_of(key))
        if is_full:
            shard[key] = 1
        else:
            shard.pop(key, None)

    def _common(self, key: int) -> int:
        """A row that is kept once for the whole table."""
        row: int = self.table.parts[self.table.place_of(key)].get(key, 0)
        return row

    @property
    def wants_barrier(self) -> bool:
        """So many sessions were opened, or answers kept, that some should go. A barrier looks at twice as many
        sessions, or they pile up."""
        return self.opened >= self.limits.sessions_visited // 2 or self._answers_added >= ANSWERS_ADDED_MAX

    @property
    def oldest(self) -> int:
        """Sessions that were last active before this generation have been silent for `expiry_slots`."""
        return self._steps[0][1] if len(self._steps) > EXPIRY_STEPS else 0

    def end_generation(self, oldest: int, slot: int) -> None:
        """A barrier was applied, here behind `slot`: remove what has been silent since before generation `oldest`, and
        what is too much. Where there are many sessions, only from the next parts of the table."""
        assert self.in_generations
        self.opened = max(self.opened - self.limits.sessions_visited // 2, 0)
        self._answers_added = 0
        key = -1 - self.limits.shards
        generation = self.generation + 1
        self.table.writable(self.table.place_of(key))[key] = generation
        if not self._steps or slot >= self._steps[-1][0] + self.step_slots:
            self._steps.append((slot, generation))
        key, visited = -3 - self.limits.shards, 0
        first = self._common(key)
        for step in range(self.limits.shards):
            index = (first + step) % self.limits.shards
            shard = self.table.parts[index]
            visited += len(shard)
            going = [client for client, row in shard.items() if client >= 0 and row.active < oldest]
            if len(shard) - len(going) > self.limits.sessions_per_shard:
                going = list({*going, *self._youngest(shard, self.limits.sessions_per_shard)})
            if going:
                shard = self.table.writable(index)
                for client in going:
                    _evict(shard, index, client, 1)
            _pack(shard, generation - 1)
            self._lighten(index, 1)
            if visited >= self.limits.sessions_visited:
                self.table.writable(self.table.place_of(key))[key] = (index + 1) % self.limits.shards
                break

    def _lighten(self, index: int, above: int = 0) -> None:
        """Let sessions of a part go until the answers of the others fit. One may always stay."""
        shard = self.table.parts[index]
        total = sum(_held_bytes(row) for key, row in shard.items() if key >= 0)
        if total <= self.limits.session_bytes:
            return
        by_silence = sorted((row.active, key) for key, row in shard.items() if key >= 0)
        held = {client: _held_bytes(shard[client]) for _, client in by_silence}
        shard = self.table.writable(index)
        for client in islice(giving_way(held, user_of, self.limits.session_bytes), len(held) - 1):
            _evict(shard, index, client, above)

    def _unpacked(self, index: int, client: int) -> Session[Any] | None:
        """A client's session, for use. Nothing changes that a picture would show."""
        shard = self.table.parts[index]
        session = shard.get(client)
        if type(session) is PackedSession:
            answers = self._answers.decode(session.answers)
            shard[client] = session = Session(session.since, session.active, session.low, answers)
        return session

    def __len__(self) -> int:
        """Number of open sessions."""
        return sum(map(self._count, range(self.limits.shards), self.table.parts))

    def _count(self, index: int, shard: dict[int, Any]) -> int:
        """The sessions in a part. The other rows are the part's horizon, and what is kept once for the whole table: the
        generation, whether the state is full, and where the next barrier goes on."""
        return len(shard) - (-1 - index in shard) - sum([-1 - self.limits.shards - row in shard for row in range(3)])

    def _youngest(self, shard: dict[int, Any], room: int) -> list[int]:
        """Who goes so that `room` sessions are left in a part: the most silent ones, but none of those that came first.
        Those who have asked only once go before the others, as long as they are more than half.

        Where several users have sessions, those of the one go who has most."""
        users = Counter([user_of(key) for key in shard if key >= 0])
        if len(users) > 1:
            greedy = max(users, key=lambda user: (users[user], user))
            own = sorted((row.active, key) for key, row in shard.items() if key >= 0 and user_of(key) == greedy)
            return [key for _, key in own[: max(users.total() - room, 0)]]
        by_age = sorted((row.since, key) for key, row in shard.items() if key >= 0)
        young = [
            key
            for _, key in sorted((shard[key].active, key) for _, key in by_age[self.limits.sessions_per_shard // 2 :])
        ]
        once = [key for key in young if shard[key].since == shard[key].active]
        first = once[: max(len(once) - len(young) // 2, 0)]
        return list(dict.fromkeys(first + young))[: max(len(by_age) - room, 0)]


def _forget(session: Session[Any], ack: int) -> None:
    """Forget the answers that the client has acknowledged."""
    answers, low = session.answers, session.low
    if ack - low <= len(answers):  # whichever is shorter: what is acknowledged, or what is kept
        for seq in range(low, ack):
            answers.pop(seq, None)
    else:
        for seq in [seq for seq in answers if seq < ack]:
            del answers[seq]
    session.low = ack


def _pack(shard: dict[int, Any], before: int) -> None:
    """Pack the sessions that were active last before a slot. Nothing changes that a picture would show."""
    for client, session in shard.items():
        if type(session) is Session and session.active < before:
            shard[client] = PackedSession(
                session.since, session.active, session.low, msgspec.Raw(_encode(session.answers))
            )


def _held_bytes(session: Session[Any] | PackedSession) -> int:
    """What a session's answers count for: the same at every replica, as all pack at the same slots."""
    if type(session) is PackedSession:
        return len(session.answers)
    assert type(session) is Session
    return sum([len(kept) if type(kept) is bytes else ANSWER_BYTES for _, kept in session.answers.values()])


def _evict(shard: dict[int, Any], index: int, client: int, above: int = 0) -> None:
    session = shard.pop(client)
    shard[-1 - index] = max(shard.get(-1 - index, NO_SLOT), session.active + above)
