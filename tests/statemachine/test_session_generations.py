"""Sessions where replicas apply commands in different orders: counted in generations, and gone at barriers only."""

from collections.abc import Iterable

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.protocol.command import Barrier, Command, array_of
from paxos_twisted.statemachine import sessions
from paxos_twisted.statemachine.replicated_state import ENGINE_PART, ReplicatedState, is_refusal
from paxos_twisted.statemachine.users import session_id


def state(expiry: int = 10**6, limits: Limits = LIMITS) -> ReplicatedState:
    return ReplicatedState(Bank(), expiry, is_ordered=False, limits=limits)


def command(client: int, seq: int = 1, birth: int = 0, account: int = 1) -> Command[BankOp]:
    return Command(client, birth, seq, 1, BankOp(DEPOSIT, account, 1))


def run(one: ReplicatedState, *commands: object) -> list[object]:
    raw = b"".join(map(msgspec.msgpack.encode, commands))
    return one.apply(one.applied + 1, one.decoder.decode(array_of(raw, len(commands))))


def digest(one: ReplicatedState) -> str:
    picture = one.photograph()
    while picture.next_piece() is not None:
        pass
    return picture.digest()


def test_replicas_that_apply_independent_commands_in_other_orders_hold_the_same() -> None:
    one, other = state(), state()
    commands = [command(client, account=client) for client in range(40)]
    run(one, *commands)
    run(other, *reversed(commands))
    assert digest(one) == digest(other)
    run(one, Barrier(), command(99))
    run(other, Barrier(), command(99))
    assert digest(one) == digest(other)
    assert one.birth == other.birth == 1


def test_where_there_is_one_order_positions_count_as_before() -> None:
    ordered = ReplicatedState(Bank(), 10**6)
    ordered.apply(0, [command(1, birth=-1)])
    assert ordered.birth == ordered.applied == 0
    assert ordered.sessions.table.parts[1][1].active == 0
    assert not ordered.wants_barrier


def busy(one: ReplicatedState, commands: Iterable[Command[BankOp]]) -> None:
    """Apply them, and a barrier whenever the replica wants one."""
    for each in commands:
        run(one, msgspec.structs.replace(each, birth=one.birth))
        if one.wants_barrier:
            one.apply(one.applied + 1, one.decoder.decode(array_of(one.barrier, 1)))


def test_a_flood_of_sessions_neither_ends_those_of_others_nor_grows_the_table() -> None:
    limits = Limits(shards=32, sessions_per_shard=8, sessions_visited=64)
    one, ann = state(limits=limits), session_id(1, 7)
    one.sessions.store(0, command(ann), "done")
    busy(one, (command(session_id(2, number)) for number in range(10_000)))
    assert one.birth > 100
    assert one.sessions.table.parts[ann % 32][ann].active == 0
    assert len(one.sessions) <= 2 * 32 * 8


def test_a_session_goes_after_slots_of_silence_and_its_late_retry_is_refused() -> None:
    one = state(expiry=80)
    (first,) = run(one, command(7))
    busy(one, (command(9, seq) for seq in range(1, 80)))
    (again,) = run(one, command(7))
    assert again == first
    busy(one, (command(9, seq) for seq in range(80, 120)))
    assert len(one.sessions) == 1
    (refused,) = run(one, command(7))
    assert is_refusal(refused)
    assert len(run(one, command(8, birth=one.birth))) == 1
    assert len(one.sessions) == 2


def test_one_barrier_looks_at_a_bounded_number_of_sessions() -> None:
    table = sessions.Sessions(str, 10**6, in_generations=True, limits=Limits(sessions_visited=100))
    for client in range(3 * LIMITS.shards):
        table.store(0, command(client), "done")
    counts = []
    while len(table):
        before = len(table)
        table.end_generation(1, 0)
        counts.append(before - len(table))
    assert max(counts) <= 100 + 3
    assert len(counts) <= 3 * LIMITS.shards // 100 + 2


def test_a_session_born_in_the_last_generation_of_the_evicted_one_is_taken_for_it() -> None:
    """Birth and last activity may be the same generation: the horizon lies one above."""
    one = state()
    run(one, command(7, birth=0))
    run(one, Barrier(oldest=1))
    (refused,) = run(one, command(7, seq=2, birth=0))
    assert is_refusal(refused)


def test_a_full_part_of_the_table_is_trimmed_at_the_barrier_and_not_before() -> None:
    one, other = state(limits=Limits(sessions_per_shard=3)), state(limits=Limits(sessions_per_shard=3))
    clients = [LIMITS.shards * number for number in range(1, 8)]
    run(one, *(command(client, account=client) for client in clients))
    run(other, *(command(client, account=client) for client in reversed(clients)))
    assert len(one.sessions) == 7
    for each in (one, other):
        run(each, Barrier())
    assert len(one.sessions) == 3
    assert digest(one) == digest(other)


def test_a_replica_that_has_taken_a_picture_lets_the_same_sessions_go() -> None:
    """Packed answers count for less. So all must pack alike, also in a part that a picture has made them copy."""
    limits = Limits(shards=2, sessions_per_shard=4, session_bytes=1000)
    one, other = state(limits=limits), state(limits=limits)
    for each in one, other:
        run(each, *(command(client, seq) for client in (1, 3) for seq in range(1, 11)), Barrier())
        run(each, *(command(client, seq) for client in (5, 7, 9) for seq in range(1, 11)))
    digest(one)
    for each in one, other:
        run(each, Barrier())
    assert digest(one) == digest(other)


def test_a_barrier_is_wanted_after_enough_commands_or_new_sessions() -> None:
    one = state(expiry=sessions.EXPIRY_STEPS * 5, limits=Limits(sessions_visited=4))
    run(one, *(command(1, seq) for seq in range(1, 5)))
    assert not one.wants_barrier
    run(one, command(1, 5))
    assert one.wants_barrier
    run(one, Barrier())
    assert not one.wants_barrier
    run(one, command(2), command(3))
    assert one.wants_barrier


def test_a_barrier_is_wanted_when_answers_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only barriers remove them, and with a long expiry none would come."""
    monkeypatch.setattr(sessions, "ANSWERS_ADDED_MAX", 10)
    one = state(expiry=10**15)
    run(one, *(msgspec.structs.replace(command(1, seq), ack=seq) for seq in range(1, 100)))
    assert not one.wants_barrier, "this client acknowledges"
    run(one, *(command(2, seq) for seq in range(1, 12)))
    assert one.wants_barrier
    run(one, Barrier())
    assert not one.wants_barrier


def test_the_engines_part_travels_in_the_snapshot_and_state_digests_do_not_know_it() -> None:
    one = state()
    run(one, *(command(client) for client in range(5)))
    part = bytes(range(256)) * 3000
    picture = one.photograph()
    picture.add_engine_part(part)
    pieces = []
    while (piece := picture.next_piece()) is not None:
        pieces.append(piece)
    other = state()
    other.install(one.applied, pieces, picture.digest())
    assert other.engine_part == part
    assert digest(other) == digest(one)
    assert ENGINE_PART == 255
