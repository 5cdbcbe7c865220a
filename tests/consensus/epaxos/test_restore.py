"""What a replica knows after a restart, and when it must not start."""

from random import Random

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.consensus.engine import LinkState, LogDamaged
from paxos_twisted.consensus.epaxos import EPaxos
from paxos_twisted.consensus.epaxos.messages import Ask, Census, Heartbeat, PreAccept, PreAcceptReply, Prepare
from paxos_twisted.consensus.records import Cell, Decisions, Header, Truncated, Vowed
from paxos_twisted.protocol.command import Command
from tests.consensus.epaxos.mini_cluster import SETTINGS, MiniCluster


def make(**more: object) -> EPaxos:
    return EPaxos(1, (1, 2, 3), SETTINGS, Random(1), application=Bank(), **more)  # type: ignore[arg-type]


COMMAND = msgspec.msgpack.encode(Command(7, 0, 1, 1, BankOp(DEPOSIT, 1, 1, 0)))
VOTE = Cell(4, 0, 0, 1, 0, 0, (), 1, False, None, 0, 1, b"x").header


@pytest.mark.parametrize(
    "lost",
    [
        pytest.param({"lost": [VOTE]}, id="a vote"),
        pytest.param({"lost": [Vowed(4, (1, 1, 1)).header]}, id="a promise"),
        pytest.param({"snapshot": 9}, id="the snapshot"),
    ],
)
def test_a_replica_that_has_lost_what_it_answered_keeps_silent(lost: dict[str, object]) -> None:
    """It only asks: nothing else leaves."""
    engine = make(**lost)
    for other in (2, 3):
        engine.on_link(other, LinkState.UP)
        engine.on_message(other, PreAccept(other, other - 1, 0, (-1, -1, -1), 1, COMMAND))
        engine.on_message(other, Prepare(other, 0, 0, 1002))
        engine.on_message(other, Heartbeat(other, 7, *[(-1, -1, -1)] * 4, 0))
    for now_ms in range(0, 1000, 20):
        engine.on_tick(now_ms)
        engine.on_persisted(engine.take_output().write_no - 1)
    assert not engine.is_serving
    engine.on_tick(2000)
    out = engine.take_output()
    assert {type(message) for _, message in out.sends} <= {Census, Ask}
    assert out.sends_after == []


def test_a_single_replica_cannot_be_healed() -> None:
    with pytest.raises(LogDamaged, match="no other replica"):
        EPaxos(1, (1,), SETTINGS, Random(1), (), [VOTE], application=Bank())


def test_lost_decisions_and_hints_do_no_harm() -> None:
    assert make(lost=[Decisions(4, ()).header, Header()]).silence is None


def test_the_silence_ends_when_all_have_executed_what_it_may_be_about() -> None:
    """An instance that replica 1 had answered, and does not remember, is open until its owner goes on."""
    cluster = MiniCluster(3, 1)
    cluster.warm_up()
    cluster.propose(2, cluster.command(1))
    cluster.deliver_all((PreAccept,))
    cluster.flight.clear()
    machine = cluster.machines[1]
    machine.crash()
    machine.records = [record for record in machine.records if not isinstance(record, Cell)]
    machine.lost = [VOTE]
    cluster.machines[3].crash()
    machine.start()
    cluster.run(1000)
    assert machine.engine is not None
    assert machine.engine.silence is not None, "replica 3 may have asked it, too"
    assert cluster.decided == {}, "two of three are no majority when one of them keeps silent"
    cluster.machines[3].start()
    cluster.settle()
    cluster.run(200)
    assert machine.engine.silence is None
    assert machine.engine.is_serving
    assert machine.engine.index.promised[1] >= 0, "what it answers from now on depends on what it has forgotten"


def settled(turns: int = 40) -> MiniCluster:
    cluster = MiniCluster(3, 1)
    cluster.warm_up()
    for turn in range(turns):
        cluster.propose(1 + turn % 3, cluster.command(turn % 4))
        cluster.run(20)
    cluster.settle()
    return cluster


def test_after_a_restart_everything_durable_is_executed_again() -> None:
    cluster = settled()
    before = [machine.engine.grid.executed for machine in cluster.machines.values() if machine.engine]
    for machine in cluster.machines.values():
        machine.crash()
    cluster.heal()
    cluster.settle()
    after = [machine.engine.grid.executed for machine in cluster.machines.values() if machine.engine]
    assert after == before


def test_truncation_keeps_what_the_snapshot_does_not_cover() -> None:
    """A snapshot is taken with instances open; what the log loses then, the snapshot's part has."""
    cluster = settled()
    machine = cluster.machines[1]
    engine = machine.engine
    assert engine is not None
    cluster.propose(3, cluster.command(1))
    cluster.deliver_all((PreAccept,))  # pre-accepted here, not committed
    part, position = engine.snapshot_part(), engine.adu
    cluster.propose(1, cluster.command(2))
    cluster.deliver_all((PreAccept, PreAcceptReply))
    engine.on_snapshot(position)
    out = engine.take_output()
    assert isinstance(out.records[-1], Truncated)
    assert out.records[-1].slot == position - 1
    first = next(i for i, record in enumerate(machine.records) if record.header.slot >= position)
    kept = [*machine.records[first:], *(record for record in out.records if not isinstance(record, Truncated))]
    again = EPaxos(1, (1, 2, 3), SETTINGS, Random(1), kept, (), position, position, application=Bank(), part=part)
    again.take_output()
    assert again.grid.executed == engine.grid.executed
    assert again.adu == engine.adu
    assert again.owner.next == engine.owner.next
    open_one = engine.grid.get(2, engine.grid.columns[2].top)
    mine = again.grid.get(2, engine.grid.columns[2].top)
    assert open_one is not None
    assert mine is not None
    assert (mine.status, mine.deps, mine.seq, mine.body) == (
        open_one.status,
        open_one.deps,
        open_one.seq,
        open_one.body,
    )
    for column in range(3):
        access = open_one.access
        assert again.index.newest(access)[column] >= engine.index.newest(access)[column]


def test_a_snapshot_is_accepted_only_if_it_covers_what_was_executed_here() -> None:
    cluster = settled()
    one, other = cluster.machines[1].engine, cluster.machines[2].engine
    assert one is not None
    assert other is not None
    old = one.snapshot_part()
    assert other.accepts_snapshot(old)
    assert one.coverage() == other.coverage()
    cluster.propose(2, cluster.command(1))
    cluster.settle()
    assert not other.accepts_snapshot(old)
    assert not other.accepts_snapshot(b"\x00")
    assert make().accepts_snapshot(old)


def test_an_installed_snapshot_takes_the_place_of_what_was_missing() -> None:
    cluster = settled()
    donor = cluster.machines[1].engine
    assert donor is not None
    laggard = make()
    laggard.on_installed(donor.adu, donor.snapshot_part())
    assert laggard.grid.executed == donor.grid.executed
    assert laggard.adu == donor.adu
    assert laggard.coverage() == donor.coverage()
    assert laggard.owner.next == donor.grid.columns[0].top + 1
    laggard.check_invariants()
