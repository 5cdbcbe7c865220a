"""Client sessions, which make retries idempotent by caching results [Raft dissertation, 6.3].

A command can be decided twice, for example when it is retried while its first copy is still undecided. Duplicates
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
from collections.abc import Sequence
from enum import IntEnum
from itertools import islice
from typing import Any, Final, Self
from zlib import crc32

import msgspec

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.protocol.command import UNCERTAIN, Command, KeyedCommand, Rejection
from paxos_twisted.statemachine.tables.table import EncodedRows, ShardedTable, Table
from paxos_twisted.statemachine.users import extract_user_id, select_evictions

_encode = msgspec.msgpack.Encoder().encode

BARRIERS_PER_TTL = 8
"""Number of barriers requested per session TTL."""

RESULTS_PER_BARRIER = 131_072
"""Growth in the number of cached results that triggers a barrier."""

PACK_AFTER_SLOTS = 100_000
"""Idle slots after which a session is packed, unless 1% of the initial TTL is less."""


UNPACKED_RESULT_BYTES = 32
"""Accounted size of an unpacked result. A `bytes` result counts at its length."""


class Session[Result](msgspec.Struct, array_like=True, gc=False):
    """The cached results that one client has not acknowledged yet."""

    created: Slot
    """Slot or generation of the first command."""
    last_active: Slot
    """Slot or generation of the latest command."""
    min_seq: int
    """Lowest unacknowledged sequence number. Retries below it are rejected as stale."""
    results: dict[int, tuple[int, Result | int]]
    """Mapping from sequence number to `(operation checksum, result or index into CACHED_REJECTIONS)`.

    All keys are in `range(min_seq, min_seq + Limits.session_window)`.
    """


class PackedSession(msgspec.Struct, array_like=True, gc=False):
    """An idle session with its results still encoded. It serializes to the same bytes as a `Session`."""

    created: Slot
    last_active: Slot
    min_seq: int
    results: msgspec.Raw


FAILED: Final = Rejection("failed")
FORBIDDEN: Final = Rejection("forbidden")
CACHED_REJECTIONS: Final = (
    FAILED,
    Rejection("quota"),
    FORBIDDEN,
    Rejection("key-reused"),
    Rejection("keys-full"),
    Rejection(UNCERTAIN),
)
"""State-dependent rejections, which are cached like results so that a retry has the same outcome."""


class RejectionCode(IntEnum):
    """An index into `CACHED_REJECTIONS`. Sessions and snapshots store it as a plain `int`."""

    FAILED = 0
    QUOTA = 1
    FORBIDDEN = 2
    KEY_REUSED = 3
    KEYS_FULL = 4
    UNCERTAIN = 5


class SessionTable(ShardedTable[int, Any]):
    """Sessions sharded by client ID."""

    __slots__ = ("shard_count",)

    def __init__(self, row_type: Any, shard_count: int) -> None:
        super().__init__("sessions", row_type, [{} for _ in range(shard_count)])
        self.shard_count = shard_count

    @property
    def shards(self) -> Sequence[dict[int, Any]]:
        """The units of eviction. Unlike the shards of a `Table`, they are the same on all replicas."""
        return self._shards

    def writable(self, index: int) -> dict[int, Any]:
        """Return a shard for modification, first copying it if a snapshot shares it."""
        if self._is_shared[index]:
            self._shards[index] = {client: _copy_row(row) for client, row in self._shards[index].items()}
            self._is_shared[index] = False
        return self._shards[index]

    def make_empty(self) -> Self:
        return type(self)(self.row_type, self.shard_count)

    def load(self, rows: EncodedRows) -> None:
        """Add rows from a snapshot, in any order."""
        for key, row in self.decode(rows):
            self._shards[key % self.shard_count][key] = row


def _copy_row(row: Any) -> Any:
    return Session(row.created, row.last_active, row.min_seq, row.results.copy()) if type(row) is Session else row


class SessionManager:
    """Request deduplication and session eviction.

    Call `find` before applying a command and `store` afterward, or use the `claim` fast path.

    Args:
        result_type: The type of the cached results.
        ttl_slots: Number of idle slots after which a session expires.
        uses_generations: Whether session age is measured in generations instead of slots.
        limits: Resource limits.
    """

    def __init__(
        self,
        result_type: Any,
        ttl_slots: int,
        *,
        uses_generations: bool = False,
        limits: Limits = LIMITS,
    ) -> None:
        self.limits = limits
        self.table = SessionTable(tuple[int, Session[result_type]], limits.shards)
        self.horizons: Table[int, int] = Table("session horizons", int, int, validate=False)
        """The horizon of each shard that has evicted a session."""
        self.counters: Table[str, int] = Table("session counters", str, int, validate=False)
        """The generation, and the shard at which the next barrier's sweep starts."""
        self._results_decoder: msgspec.msgpack.Decoder[dict[int, Any]] = msgspec.msgpack.Decoder(
            dict[int, tuple[int, result_type | int]]
        )
        self._pack_after_slots = min(PACK_AFTER_SLOTS, ttl_slots // 100)
        self.ttl_slots = ttl_slots
        self.uses_generations = uses_generations
        """Whether age is measured in generations, so that `end_generation` replaces `expire`."""
        self.new_session_count = 0
        """Backlog of new sessions. Each barrier reduces it by half of `Limits.sessions_per_barrier`."""
        self._results_added = 0  # Net number of results cached since the last barrier.
        self.barrier_interval_slots = max(ttl_slots // BARRIERS_PER_TTL, 1)
        # Recent (slot, generation) pairs. Not replicated.
        self._checkpoints: deque[tuple[int, int]] = deque(maxlen=BARRIERS_PER_TTL + 1)

    def set_ttl(self, ttl_slots: int) -> None:
        """Change the TTL of all sessions. Those that have already expired stay expired.

        The packing threshold must not follow the TTL. Packing affects a session's accounted size, and snapshots do not
        record it. If the threshold grew, a restored replica would not repack the sessions that its peers had packed,
        and could evict different ones.
        """
        if ttl_slots > self.ttl_slots:
            self._checkpoints.clear()  # They span only the old TTL.
        self.ttl_slots = ttl_slots
        self.barrier_interval_slots = max(ttl_slots // BARRIERS_PER_TTL, 1)

    def compute_op_checksum(self, command: Command[Any]) -> int:
        """Return a checksum that identifies the command's operation."""
        checksum = crc32(_encode(command.op))
        return crc32(command.idempotency_key.encode(), checksum) if isinstance(command, KeyedCommand) else checksum

    def find(self, command: Command[Any]) -> Any:
        """Return the cached result or a `Rejection` for `command`, or None if it should be applied [rules 24, 25]."""
        client, seq = command.client, command.seq
        index = client % self.limits.shards
        if command.ack > seq:
            return Rejection("invalid")
        session = self._get_unpacked(index, client)
        if session is None:
            if command.session_start < self.horizons.get(index, NO_SLOT):
                return Rejection("expired")
            min_seq = command.ack
        else:
            cached = session.results.get(seq)
            if cached is not None:
                if cached[0] != self.compute_op_checksum(command):
                    return Rejection("reused")
                return CACHED_REJECTIONS[cached[1]] if type(cached[1]) is int else cached[1]
            min_seq = session.min_seq
            if min_seq <= seq < min_seq + self.limits.session_window:
                return None
            if seq < min_seq:
                return Rejection("stale")
            min_seq = max(min_seq, command.ack)
        return Rejection("window") if seq >= min_seq + self.limits.session_window else None

    def peek(self, commands: Sequence[Command[Any]]) -> dict[int, Any]:
        """Return the outcome of each command that was already applied or acknowledged, by its index.

        Unlike `find`, this unpacks no session. Packing affects eviction, so it must be the same on all replicas.
        """
        outcomes: dict[int, Any] = {}
        unpacked: dict[int, dict[int, Any]] = {}
        shards = self.table.shards
        shard_count = self.limits.shards
        for index, command in enumerate(commands):
            client, seq = command.client, command.seq
            session = shards[client % shard_count].get(client)
            if session is None:
                continue
            results = session.results
            if type(session) is PackedSession:
                results = unpacked[client] = unpacked.get(client) or self._results_decoder.decode(results)
            if seq in results:
                checksum, result = results[seq]
                if command.ack <= seq and checksum == self.compute_op_checksum(command):
                    outcomes[index] = CACHED_REJECTIONS[result] if type(result) is int else result
            elif session.min_seq > seq >= command.ack:
                outcomes[index] = Rejection("stale")
        return outcomes

    def store(self, slot: Slot, command: Command[Any], result: Any) -> None:
        """Cache the result of a command that was applied at `slot` after `find` returned None."""
        client, ack = command.client, command.ack
        cached = self.compute_op_checksum(command), result
        index = client % self.limits.shards
        shard = self.table.writable(index)
        session = shard.get(client)
        if session is None:
            if self.uses_generations:
                self.new_session_count += 1
            elif len(shard) >= self.limits.sessions_per_shard:
                # Evict several sessions at once to amortize the cost of selecting them.
                for victim in self._select_victims(
                    shard, self.limits.sessions_per_shard - max(self.limits.sessions_per_shard // 16, 1)
                ):
                    self._evict(victim)
            shard[client] = Session(slot, slot, ack, {command.seq: cached})
            return
        session.last_active = slot
        previous_count = len(session.results)
        if ack > session.min_seq:
            _discard_acknowledged(session, ack)
        session.results[command.seq] = cached
        self._results_added += len(session.results) - previous_count

    def claim(self, slot: Slot, command: Command[Any]) -> dict[int, tuple[int, Any]] | None:
        """Combine `find` and `store` for the common case of a new command in an active session.

        Returns:
            The dictionary in which the caller must store `(checksum, result)` under the command's `seq`. None if the
            fast path does not apply, in which case nothing was changed.
        """
        client = command.client
        seq = command.seq
        ack = command.ack
        session = self.table.writable(client % self.limits.shards).get(client)
        if type(session) is not Session:
            return None
        results: dict[int, tuple[int, Any]] = session.results
        min_seq = session.min_seq
        if not min_seq <= seq < min_seq + self.limits.session_window or ack > seq or seq in results:
            return None
        session.last_active = slot
        if ack > min_seq:
            if ack == min_seq + 1:
                results.pop(min_seq, None)
                session.min_seq = ack
            else:
                _discard_acknowledged(session, ack)
        return results

    def expire(self, slot: Slot) -> None:
        """Sweep the next shards to expire, pack and evict sessions. Call this at each multiple of `Limits.shards`."""
        first_shard = slot // self.limits.shards * self.limits.shards_per_sweep
        for index in range(first_shard, first_shard + self.limits.shards_per_sweep):
            self._sweep_shard(slot, index % self.limits.shards)

    def _sweep_shard(self, slot: Slot, index: int) -> None:
        cutoff = slot - self.ttl_slots
        shard = self.table.shards[index]
        for client in [client for client, row in shard.items() if row.last_active < cutoff]:
            self._evict(client)
        _pack_idle(self.table.shards[index], slot - self._pack_after_slots)
        self._enforce_size_limit(index)

    @property
    def generation(self) -> int:
        """The number of barriers applied so far."""
        return self.counters.get("generation", 0)

    def expire_all(self, slot: Slot) -> None:
        """Expire every session, so that the state as of `slot` can seed a new cluster."""
        horizon = slot + 1 if self.uses_generations else slot
        self.table = self.table.make_empty()
        self.horizons.update(dict.fromkeys(range(self.limits.shards), horizon))
        self.counters.clear()
        if self.uses_generations:
            self.counters["generation"] = horizon

    @property
    def needs_barrier(self) -> bool:
        """Whether enough sessions or results have been added to warrant a sweep.

        A barrier sweeps twice the number of sessions that triggers it, so that they cannot accumulate.
        """
        return (
            self.new_session_count >= self.limits.sessions_per_barrier // 2
            or self._results_added >= RESULTS_PER_BARRIER
        )

    @property
    def oldest_generation(self) -> int:
        """The oldest generation to keep. Sessions last active before it have exceeded the TTL."""
        return self._checkpoints[0][1] if len(self._checkpoints) > BARRIERS_PER_TTL else 0

    def end_generation(self, oldest_generation: int, slot: int) -> None:
        """Apply a barrier: advance the generation and sweep the next shards.

        Args:
            oldest_generation: Sessions that have been idle since before this generation expire.
            slot: The local slot that precedes the barrier.
        """
        assert self.uses_generations
        self.new_session_count = max(self.new_session_count - self.limits.sessions_per_barrier // 2, 0)
        self._results_added = 0
        self.counters["generation"] = generation = self.generation + 1
        if not self._checkpoints or slot >= self._checkpoints[-1][0] + self.barrier_interval_slots:
            self._checkpoints.append((slot, generation))
        first_shard = self.counters.get("next_shard", 0)
        visited = 0
        for step in range(self.limits.shards):
            index = (first_shard + step) % self.limits.shards
            shard = self.table.shards[index]
            visited += len(shard)
            victims = [client for client, row in shard.items() if row.last_active < oldest_generation]
            if len(shard) - len(victims) > self.limits.sessions_per_shard:
                victims = list({*victims, *self._select_victims(shard, self.limits.sessions_per_shard)})
            for client in victims:
                self._evict(client)
            _pack_idle(self.table.shards[index], generation - 1)
            self._enforce_size_limit(index)
            if visited >= self.limits.sessions_per_barrier:
                self.counters["next_shard"] = (index + 1) % self.limits.shards
                break

    def _enforce_size_limit(self, index: int) -> None:
        """Evict sessions until a shard's results fit the size limit, always keeping at least one."""
        shard = self.table.shards[index]
        if sum(map(_measure_results, shard.values())) <= self.limits.session_bytes:
            return
        by_activity = sorted((row.last_active, key) for key, row in shard.items())
        sizes = {client: _measure_results(shard[client]) for _, client in by_activity}
        for client in islice(select_evictions(sizes, extract_user_id, self.limits.session_bytes), len(sizes) - 1):
            self._evict(client)

    def _evict(self, client: int) -> None:
        index = client % self.limits.shards
        last_active = self.table.writable(index).pop(client).last_active
        horizon = last_active + 1 if self.uses_generations else last_active
        self.horizons[index] = max(self.horizons.get(index, NO_SLOT), horizon)

    def _get_unpacked(self, index: int, client: int) -> Session[Any] | None:
        """Return a session, unpacking it in place. This does not affect snapshots in progress."""
        shard = self.table.shards[index]
        session = shard.get(client)
        if type(session) is PackedSession:
            results = self._results_decoder.decode(session.results)
            shard[client] = session = Session(session.created, session.last_active, session.min_seq, results)
        return session

    def __len__(self) -> int:
        """Return the number of live sessions."""
        return len(self.table)

    def _select_victims(self, shard: dict[int, Any], capacity: int) -> list[int]:
        """Select the sessions to evict so that `capacity` remain in a shard.

        With several users, these are the least recently active sessions of the user who has the most. Otherwise they
        are the least recently active in the newer half. Single-request sessions go first while they make up more than
        half of the candidates.
        """
        counts_by_user = Counter([extract_user_id(key) for key in shard])
        if len(counts_by_user) > 1:
            heaviest_user = max(counts_by_user, key=lambda user: (counts_by_user[user], user))
            user_sessions = sorted(
                (row.last_active, key) for key, row in shard.items() if extract_user_id(key) == heaviest_user
            )
            return [key for _, key in user_sessions[: max(counts_by_user.total() - capacity, 0)]]
        by_age = sorted((row.created, key) for key, row in shard.items())
        candidates = [
            key
            for _, key in sorted(
                (shard[key].last_active, key) for _, key in by_age[self.limits.sessions_per_shard // 2 :]
            )
        ]
        single_use = [key for key in candidates if shard[key].created == shard[key].last_active]
        preferred = single_use[: max(len(single_use) - len(candidates) // 2, 0)]
        return list(dict.fromkeys(preferred + candidates))[: max(len(by_age) - capacity, 0)]


def _discard_acknowledged(session: Session[Any], ack: int) -> None:
    """Discard the results that the client has acknowledged."""
    results, min_seq = session.results, session.min_seq
    if ack - min_seq <= len(results):  # Iterate over whichever collection is smaller.
        for seq in range(min_seq, ack):
            results.pop(seq, None)
    else:
        for seq in [seq for seq in results if seq < ack]:
            del results[seq]
    session.min_seq = ack


def _pack_idle(shard: dict[int, Any], cutoff: int) -> None:
    """Pack the sessions last active before `cutoff`. This does not affect snapshots in progress."""
    for client, session in shard.items():
        if type(session) is Session and session.last_active < cutoff:
            shard[client] = PackedSession(
                session.created, session.last_active, session.min_seq, msgspec.Raw(_encode(session.results))
            )


def _measure_results(session: Session[Any] | PackedSession) -> int:
    """Return the accounted size of a session's results. Replicas agree because they pack at the same slots."""
    if type(session) is PackedSession:
        return len(session.results)
    assert type(session) is Session
    return sum(
        [len(cached) if type(cached) is bytes else UNPACKED_RESULT_BYTES for _, cached in session.results.values()]
    )
