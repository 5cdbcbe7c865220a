"""Client sessions, which make retries idempotent by caching results. [Raft dissertation, 6.3]

A command can be decided twice, for example when it is retried at a new leader while the old Accept survives. Duplicates
are therefore detected at apply time, using replicated state.

A session is created implicitly by its first command. It expires after `ttl_slots` idle slots, and can be evicted
earlier if its shard exceeds a limit:

- Too many sessions: evict from the user who has the most. With a single user (or without TLS), evict the least recently
  active session in the newer half. An attacker can open 100,000 sessions in seconds but cannot make them old, so
  established clients keep their results, as do newer clients that are active.
- Too many result bytes: evict from the user who has the most, choosing the least recently active session that is at
  least half their average size.

A late retry from an expired session must be rejected, whereas the first command of a new session must be applied. They
are distinguished by `Command.session_start`, a log position from before the session's first command:

1. An expired session was last active at some slot L, so its start is below L.
2. Evicting it raises the shard's *horizon* to at least L.
3. An unknown session that starts below the horizon may have existed before, so its command is rejected.
4. A session created now starts at the current slot, above the horizon left by any long-idle session.

If replicas order only interfering commands, their slot numbers differ. Sessions then use the *generation*, the number
of barriers applied so far. A barrier interferes with every command, so all replicas have applied the same commands
before it. Sessions are evicted only at barriers and leave a horizon one above their last generation, since a session
that starts in that same generation may also have existed before. Generations do not measure time, because a flood of
new sessions shortens them. The replica that proposes a barrier therefore uses its own slot count to decide which
generations have expired.

Each result is cached with a checksum of its operation, so that reusing a sequence number for a different operation is
rejected. Failures are cached too (see `CACHED_REJECTIONS`), so that a later duplicate cannot succeed.

Most sessions belong to clients that have left. Idle sessions are *packed* into their snapshot encoding until they are
used again, which takes about a tenth of the memory.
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
"""Number of barriers requested per session TTL."""

ANSWERS_ADDED_MAX = 131_072
"""Growth in the number of cached results that triggers a barrier."""

PACKED_AFTER = 100_000
"""Idle slots after which a session is packed, unless 1% of the TTL is less."""


ANSWER_BYTES = 32
"""Accounted size of an unpacked result. Batch results count at their encoded size."""


class Session(msgspec.Struct, Generic[Result], array_like=True, gc=False):
    """The cached results that one client has not acknowledged yet."""

    since: Slot
    """Slot or generation of the first command."""
    active: Slot
    """Slot or generation of the latest command."""
    low: int
    """Lowest unacknowledged sequence number. Retries below it are rejected as stale."""
    answers: dict[int, tuple[int, Result | int]]
    """Mapping from sequence number to `(operation checksum, result or index into CACHED_REJECTIONS)`.

    All keys are in `range(min_seq, min_seq + Limits.session_window)`.
    """


class PackedSession(msgspec.Struct, array_like=True, gc=False):
    """An idle session with its results still encoded. It serializes to the same bytes as a `Session`."""

    since: Slot
    active: Slot
    low: int
    answers: msgspec.Raw


FAILED: Final = Refusal("failed")
FORBIDDEN: Final = Refusal("forbidden")
KEPT: Final = (FAILED, Refusal("quota"), FORBIDDEN)
"""State-dependent rejections, which are cached like results so that a retry has the same outcome."""


class SessionTable(Parts[int, Any]):
    """Sessions sharded by client ID. The row with key `-1 - i` holds the horizon of shard `i`."""

    __slots__ = ("shards",)

    def __init__(self, row_type: Any, shards: int) -> None:
        super().__init__("sessions", row_type, [{} for _ in range(shards)])
        self.shards = shards

    def place_of(self, key: int) -> int:
        """Return the index of the shard that contains `key`."""
        return (key if key >= 0 else -1 - key) % self.shards

    def writable(self, index: int) -> dict[int, Any]:
        """Return a shard for modification, first copying it if a snapshot shares it."""
        if self.is_shown[index]:
            self.parts[index] = {client: _copy(row) for client, row in self.parts[index].items()}
            self.is_shown[index] = False
        return self.parts[index]

    def like(self) -> Self:
        return type(self)(self.row_type, self.shards)

    def load(self, rows: Rows) -> None:
        """Add rows from a snapshot, in any order."""
        for key, row in self.decode(rows):
            self.parts[self.place_of(key)][key] = row


def _copy(row: Any) -> Any:
    return Session(row.since, row.active, row.low, row.answers.copy()) if type(row) is Session else row


class Sessions:
    """Request deduplication and session eviction.

    Call `find` before applying a command and `store` afterward, or use the `claim` fast path.

    Args:
        result_type: The type of the cached results.
        ttl_slots: Number of idle slots after which a session expires.
        uses_generations: Whether session age is measured in generations instead of slots.
        normalize_op: Removes the proposer's timestamp from an operation, if the application uses timestamps.
        limits: Resource limits.
    """

    def __init__(
        self,
        result_type: Any,
        expiry_slots: int,
        *,
        in_generations: bool = False,
        plain: Callable[[Any], Any] | None = None,
        limits: Limits = LIMITS,
    ) -> None:
        self.limits = limits
        self.table = SessionTable(tuple[int, int | Session[result_type]], limits.shards)
        self._answers: msgspec.msgpack.Decoder[dict[int, Any]] = msgspec.msgpack.Decoder(
            dict[int, tuple[int, result_type | int]]
        )
        self._packed_after = min(PACKED_AFTER, expiry_slots // 100)
        self.expiry_slots = expiry_slots
        self.in_generations = in_generations
        """Whether age is measured in generations, so that `end_generation` replaces `expire`."""
        self._plain = plain
        self.opened = 0
        """Number of new sessions that barriers have not yet made up for by sweeping."""
        self._answers_added = 0  # Net growth since the last barrier.
        self.step_slots = max(expiry_slots // EXPIRY_STEPS, 1)
        # Recent (slot, generation) pairs. Not replicated.
        self._steps: deque[tuple[int, int]] = deque(maxlen=EXPIRY_STEPS + 1)

    def mark_of(self, command: Command[Any] | Series[Any]) -> int:
        """Return a checksum that identifies the command's operation."""
        if type(command) is Series:
            return ~crc32(_encode(command.ops))  # Negative, so it never matches a single operation.
        return crc32(_encode(command.op if self._plain is None else self._plain(command.op)))

    def find(self, command: Command[Any] | Series[Any]) -> Any:
        """Return the cached result or a `Rejection` for `command`, or None if it should be applied."""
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
        """Cache the result of a command that was applied at `slot` after `find` returned None."""
        client, ack = command.client, command.ack
        kept = self.mark_of(command), result
        index = client % self.limits.shards
        shard = self.table.writable(index)
        session = shard.get(client)
        if session is None:
            if self.in_generations:
                self.opened += 1
            elif self._count(index, shard) >= self.limits.sessions_per_shard:
                # Evict several sessions at once to amortize the cost of selecting them.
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
        """Combine `find` and `store` for the common case of a new command in an active session.

        Returns:
            The dictionary in which the caller must store `(checksum, result)` under the command's `seq`. None if the
            fast path does not apply, in which case nothing was changed.
        """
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
        """Sweep the next shards to expire, pack and evict sessions. Call this at each multiple of `Limits.shards`."""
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
        """The number of barriers applied so far, which is stored in a reserved row."""
        return self._common(-1 - self.limits.shards)

    @property
    def is_full(self) -> bool:
        """Whether the state quota is exhausted. The flag is stored in a reserved row."""
        return bool(self._common(-2 - self.limits.shards))

    def end_all(self, slot: Slot) -> None:
        """Expire every session, so that the state as of `slot` can seed a new cluster."""
        horizon = slot + 1 if self.in_generations else slot
        self.table = self.table.like()
        for index, shard in enumerate(self.table.parts):
            shard[-1 - index] = horizon
        if self.in_generations:
            self.table.writable(self.table.place_of(-1 - self.limits.shards))[-1 - self.limits.shards] = horizon

    def note_full(self, is_full: bool) -> None:
        """Store whether the state quota is exhausted."""
        key = -2 - self.limits.shards
        shard = self.table.writable(self.table.place_of(key))
        if is_full:
            shard[key] = 1
        else:
            shard.pop(key, None)

    def _common(self, key: int) -> int:
        """Return the value of a reserved, table-wide row, or 0 if it is absent."""
        row: int = self.table.parts[self.table.place_of(key)].get(key, 0)
        return row

    @property
    def wants_barrier(self) -> bool:
        """Whether enough sessions or results have been added to warrant a sweep.

        A barrier sweeps twice the number of sessions that triggers it, so that they cannot accumulate.
        """
        return self.opened >= self.limits.sessions_visited // 2 or self._answers_added >= ANSWERS_ADDED_MAX

    @property
    def oldest(self) -> int:
        """The oldest generation to keep. Sessions last active before it have exceeded the TTL."""
        return self._steps[0][1] if len(self._steps) > EXPIRY_STEPS else 0

    def end_generation(self, oldest: int, slot: int) -> None:
        """Apply a barrier: advance the generation and sweep the next shards.

        Args:
            oldest_generation: Sessions that have been idle since before this generation expire.
            slot: The local slot that precedes the barrier.
        """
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
        """Evict sessions until a shard's results fit the size limit, always keeping at least one."""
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
        """Return a session, unpacking it in place. This does not affect snapshots in progress."""
        shard = self.table.parts[index]
        session = shard.get(client)
        if type(session) is PackedSession:
            answers = self._answers.decode(session.answers)
            shard[client] = session = Session(session.since, session.active, session.low, answers)
        return session

    def __len__(self) -> int:
        """Return the number of live sessions."""
        return sum(map(self._count, range(self.limits.shards), self.table.parts))

    def _count(self, index: int, shard: dict[int, Any]) -> int:
        """Count a shard's sessions, excluding its horizon and the generation, quota flag and sweep cursor rows."""
        return len(shard) - (-1 - index in shard) - sum([-1 - self.limits.shards - row in shard for row in range(3)])

    def _youngest(self, shard: dict[int, Any], room: int) -> list[int]:
        """Select the sessions to evict so that `capacity` remain in a shard.

        With several users, these are the least recently active sessions of the user who has the most. Otherwise they
        are the least recently active in the newer half. Single-request sessions go first while they make up more than
        half of the candidates.
        """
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
    """Discard the results that the client has acknowledged."""
    answers, low = session.answers, session.low
    if ack - low <= len(answers):  # Iterate over whichever collection is smaller.
        for seq in range(low, ack):
            answers.pop(seq, None)
    else:
        for seq in [seq for seq in answers if seq < ack]:
            del answers[seq]
    session.low = ack


def _pack(shard: dict[int, Any], before: int) -> None:
    """Pack the sessions last active before `cutoff`. This does not affect snapshots in progress."""
    for client, session in shard.items():
        if type(session) is Session and session.active < before:
            shard[client] = PackedSession(
                session.since, session.active, session.low, msgspec.Raw(_encode(session.answers))
            )


def _held_bytes(session: Session[Any] | PackedSession) -> int:
    """Return the accounted size of a session's results. Replicas agree because they pack at the same slots."""
    if type(session) is PackedSession:
        return len(session.answers)
    assert type(session) is Session
    return sum([len(kept) if type(kept) is bytes else ANSWER_BYTES for _, kept in session.answers.values()])


def _evict(shard: dict[int, Any], index: int, client: int, above: int = 0) -> None:
    session = shard.pop(client)
    shard[-1 - index] = max(shard.get(-1 - index, NO_SLOT), session.active + above)
