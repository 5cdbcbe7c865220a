"""Tests for sessions without a total order, which age in generations and are evicted at barriers."""

from collections.abc import Iterable

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.protocol.command import Barrier, Command, Rejection, SettingsChange, wrap_in_array
from paxos_twisted.statemachine.clients import sessions
from paxos_twisted.statemachine.replicated_state import ReplicatedState, is_rejection, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import ENGINE_STATE_ID
from paxos_twisted.statemachine.users import make_session_id


def make_state(ttl_slots: int = 10**6, limits: Limits = LIMITS) -> ReplicatedState:
    return ReplicatedState(Bank(), ttl_slots, is_ordered=False, limits=limits)


def make_command(client: int, seq: int = 1, session_start: int = 0, account: int = 1) -> Command[BankOp]:
    return Command(client, session_start, seq, 1, BankOp(DEPOSIT, account, 1))


def apply_commands(replica: ReplicatedState, *commands: object) -> list[object]:
    raw = b"".join(map(msgspec.msgpack.encode, commands))
    return replica.apply(replica.applied + 1, replica.decoder.decode(wrap_in_array(raw, len(commands))))


def compute_digest(replica: ReplicatedState) -> str:
    builder = replica.begin_snapshot()
    while builder.next_chunk() is not None:
        pass
    return builder.digest()


def test_order_of_independent_commands_does_not_affect_state() -> None:
    replica, other = make_state(), make_state()
    commands = [make_command(client, account=client) for client in range(40)]
    apply_commands(replica, *commands)
    apply_commands(other, *reversed(commands))
    assert compute_digest(replica) == compute_digest(other)
    apply_commands(replica, Barrier(), make_command(99))
    apply_commands(other, Barrier(), make_command(99))
    assert compute_digest(replica) == compute_digest(other)
    assert replica.session_start == other.session_start == 1


def test_ordered_state_uses_slots_instead_of_generations() -> None:
    ordered = ReplicatedState(Bank(), 10**6)
    ordered.apply(0, [make_command(1, session_start=-1)])
    assert ordered.session_start == ordered.applied == 0
    assert ordered.sessions.table.shards[1][1].last_active == 0
    assert not ordered.needs_barrier


def apply_with_barriers(replica: ReplicatedState, commands: Iterable[Command[BankOp]]) -> None:
    """Apply commands, inserting a barrier whenever the replica requests one."""
    for request in commands:
        apply_commands(replica, msgspec.structs.replace(request, session_start=replica.session_start))
        if replica.needs_barrier:
            replica.apply(replica.applied + 1, replica.decoder.decode(wrap_in_array(replica.barrier, 1)))


def test_session_flood_is_bounded_and_spares_other_users() -> None:
    limits = Limits(shards=32, sessions_per_shard=8, sessions_per_barrier=64)
    replica, ann = make_state(limits=limits), make_session_id(1, 7)
    replica.sessions.store(0, make_command(ann), "done")
    apply_with_barriers(replica, (make_command(make_session_id(2, number)) for number in range(10_000)))
    assert replica.session_start > 100
    assert replica.sessions.table.shards[ann % 32][ann].last_active == 0
    assert len(replica.sessions) <= 2 * 32 * 8


def test_idle_session_expires_and_late_retry_is_rejected() -> None:
    replica = make_state(ttl_slots=80)
    (first,) = apply_commands(replica, make_command(7))
    apply_with_barriers(replica, (make_command(9, seq) for seq in range(1, 80)))
    (retry,) = apply_commands(replica, make_command(7))
    assert retry == first
    apply_with_barriers(replica, (make_command(9, seq) for seq in range(80, 120)))
    assert len(replica.sessions) == 1
    (rejection,) = apply_commands(replica, make_command(7))
    assert is_rejection(rejection)
    assert len(apply_commands(replica, make_command(8, session_start=replica.session_start))) == 1
    assert len(replica.sessions) == 2


def test_barrier_sweeps_bounded_number_of_sessions() -> None:
    table = sessions.SessionManager(str, 10**6, uses_generations=True, limits=Limits(sessions_per_barrier=100))
    for client in range(3 * LIMITS.shards):
        table.store(0, make_command(client), "done")
    counts = []
    while len(table):
        before = len(table)
        table.end_generation(1, 0)
        counts.append(before - len(table))
    assert max(counts) <= 100 + 3
    assert len(counts) <= 3 * LIMITS.shards // 100 + 2


def test_session_started_in_evicted_generation_is_rejected() -> None:
    """A session can start and end in one generation, so the horizon must be one higher."""
    replica = make_state()
    apply_commands(replica, make_command(7, session_start=0))
    apply_commands(replica, Barrier(oldest_generation=1))
    (rejection,) = apply_commands(replica, make_command(7, seq=2, session_start=0))
    assert is_rejection(rejection)


def test_snapshot_keeps_what_barriers_decided() -> None:
    replica, restored = make_state(), make_state()
    apply_commands(replica, make_command(7), Barrier(oldest_generation=1), SettingsChange("", state_quota_bytes=1))
    restored.install(replica.applied, iter_snapshot_chunks(replica), compute_digest(replica))
    assert restored.session_start == 1
    assert restored.is_full
    assert apply_commands(restored, make_command(7)) == [Rejection("expired")]


def test_full_shard_is_trimmed_only_at_barrier() -> None:
    replica, other = make_state(limits=Limits(sessions_per_shard=3)), make_state(limits=Limits(sessions_per_shard=3))
    clients = [LIMITS.shards * number for number in range(1, 8)]
    apply_commands(replica, *(make_command(client, account=client) for client in clients))
    apply_commands(other, *(make_command(client, account=client) for client in reversed(clients)))
    assert len(replica.sessions) == 7
    for target in (replica, other):
        apply_commands(target, Barrier())
    assert len(replica.sessions) == 3
    assert compute_digest(replica) == compute_digest(other)


def test_snapshot_does_not_affect_eviction() -> None:
    """Packed results are smaller, so replicas must pack identically even in shards copied for a snapshot."""
    limits = Limits(shards=2, sessions_per_shard=4, session_bytes=1000)
    replica, other = make_state(limits=limits), make_state(limits=limits)
    for target in replica, other:
        apply_commands(target, *(make_command(client, seq) for client in (1, 3) for seq in range(1, 11)), Barrier())
        apply_commands(target, *(make_command(client, seq) for client in (5, 7, 9) for seq in range(1, 11)))
    compute_digest(replica)
    for target in replica, other:
        apply_commands(target, Barrier())
    assert compute_digest(replica) == compute_digest(other)


def test_barrier_is_needed_after_enough_commands_or_sessions() -> None:
    replica = make_state(ttl_slots=sessions.BARRIERS_PER_TTL * 5, limits=Limits(sessions_per_barrier=4))
    apply_commands(replica, *(make_command(1, seq) for seq in range(1, 5)))
    assert not replica.needs_barrier
    apply_commands(replica, make_command(1, 5))
    assert replica.needs_barrier
    apply_commands(replica, Barrier())
    assert not replica.needs_barrier
    apply_commands(replica, make_command(2), make_command(3))
    assert replica.needs_barrier


def test_barrier_is_needed_when_results_accumulate(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only barriers evict results, and a long TTL alone would never trigger one."""
    monkeypatch.setattr(sessions, "RESULTS_PER_BARRIER", 10)
    replica = make_state(ttl_slots=10**15)
    apply_commands(replica, *(msgspec.structs.replace(make_command(1, seq), ack=seq) for seq in range(1, 100)))
    assert not replica.needs_barrier, "acknowledged results do not accumulate"
    apply_commands(replica, *(make_command(2, seq) for seq in range(1, 12)))
    assert replica.needs_barrier
    apply_commands(replica, Barrier())
    assert not replica.needs_barrier


def test_engine_state_is_in_snapshot_but_not_in_state_digest() -> None:
    replica = make_state()
    apply_commands(replica, *(make_command(client) for client in range(5)))
    engine_state = bytes(range(256)) * 3000
    builder = replica.begin_snapshot()
    builder.set_engine_state(engine_state)
    chunks = []
    while (chunk := builder.next_chunk()) is not None:
        chunks.append(chunk)
    other = make_state()
    other.install(replica.applied, chunks, builder.digest())
    assert other.engine_state == engine_state
    assert compute_digest(other) == compute_digest(replica)
    assert ENGINE_STATE_ID == 255
