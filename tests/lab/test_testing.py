"""Tests for the public test cluster, and through it for the client's `call` and `subscribe`."""

from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.api import Application, Rejected, Table, Topic, command, query
from paxos_twisted.apps.registry import APPLICATIONS, find_application
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_client import DeclinedError, OutcomeUnknownError, RejectedError, UnavailableError
from paxos_twisted_lab import testing
from paxos_twisted_lab.simulator.checks.invariants import InvariantError

DAY_S = 86_400


class Alarms(Application):
    def __init__(self) -> None:
        self.owners = Table("owners", int, str)
        self.rung = Topic("rung", int, permissions="listen {topic}")

    @command(permissions="alarm {number}")
    def arm(self, number: int, seconds: int, repeats: int = 0) -> str:
        if number in self.owners:
            raise Rejected("timeout", "this reason is also one of the client's own")
        self.owners[number] = self.context.user
        self.context.schedule(self.context.now_ms + 1000 * seconds, Alarms.ring, seconds, repeats)
        return self.context.user

    @command(internal=True)
    def ring(self, seconds: int, repeats: int) -> None:
        self.rung.publish(self.context.now_ms)
        if repeats:
            self.context.schedule(self.context.now_ms + 1000 * seconds, Alarms.ring, seconds, repeats - 1)

    @query
    def owner(self, number: int) -> str:
        return self.owners[number]


@pytest.mark.parametrize("engine", ENGINES)
def test_timers_run_on_time_through_faults(engine: str) -> None:
    with testing.cluster(Alarms, engine=engine) as cluster:
        start_ms = cluster.now_ms
        cluster.call(Alarms.arm, 1, DAY_S, repeats=2)
        killed = cluster.kill_leader()
        cluster.advance(seconds=1.5 * DAY_S)
        cluster.restart(killed)
        cluster.advance(seconds=3)
        cluster.partition(cluster.leader)
        cluster.advance(seconds=3)
        cluster.heal()
        cluster.advance(seconds=2 * DAY_S)
        events = list(islice(cluster.subscribe("rung"), 3))
        assert [(position, (time_ms - start_ms) // 5000 * 5) for position, time_ms in events] == [
            (day - 1, day * DAY_S) for day in (1, 2, 3)
        ]
        with pytest.raises(UnavailableError, match="no event"):
            next(cluster.subscribe("rung", 3))


def test_users_and_permissions() -> None:
    with testing.cluster(Alarms) as cluster:
        with pytest.raises(ValueError, match="permission 1 is unknown"):
            cluster.connect("ann", ("alarm one",))
        ann = cluster.connect("ann", ("alarm 1",))
        assert ann.call(Alarms.arm, 1, 5) == "ann"
        assert cluster.call(Alarms.arm, 3, 5) == "operator"
        with pytest.raises(RejectedError, match="requires 'alarm 2'"):
            ann.call(Alarms.arm, 2, 5)
        with pytest.raises(RejectedError, match="cannot subscribe"):
            next(ann.subscribe("rung"))
        assert next(cluster.connect("bob", ("listen rung",)).subscribe("rung"))[0] == 0


def test_rejection_has_the_application_s_reason_and_its_own_type() -> None:
    with testing.cluster(Alarms) as cluster:
        client = cluster.connect().with_options(idempotency_key="once")
        assert client.call(Alarms.arm, 1, 5) == client.call(Alarms.arm, 1, 5)
        with pytest.raises(RejectedError) as caught:
            cluster.call(Alarms.arm, 1, 5)
        assert (type(caught.value), caught.value.reason) == (DeclinedError, "timeout")


@pytest.mark.parametrize("timeout_s", [2, 25])
def test_call_has_its_own_timeout(timeout_s: int) -> None:
    with testing.cluster(Alarms) as cluster:
        cluster.kill(1, 2)
        start_ms = cluster.now_ms
        with pytest.raises((UnavailableError, OutcomeUnknownError), match=f"within {timeout_s} s"):
            cluster.connect().with_options(timeout=timeout_s).call(Alarms.arm, 1, 5)
        assert round((cluster.now_ms - start_ms) / 1000) == timeout_s


def test_wrong_calls_are_refused_by_the_client() -> None:
    with testing.cluster(Alarms) as cluster:
        with pytest.raises(TypeError, match="only a timer"):
            cluster.call(Alarms.ring, 1, 0)
        with pytest.raises(TypeError, match=r"invalid arguments for Alarms.owner: `number` is str, but must be int"):
            cluster.call(Alarms.owner, "one")
        with pytest.raises(ValueError, match="its topics are: rung"):
            next(cluster.subscribe("rang"))


def test_exception_fails_the_test_with_its_traceback() -> None:
    with pytest.raises(InvariantError, match=r"return self.owners\[number\]"), testing.cluster(Alarms) as cluster:
        cluster.call(Alarms.owner, 1)


class AlarmsV2(Alarms):
    version = 2

    def ring(self, seconds: int, repeats: int, volume: int = 11) -> None:
        self.rung.publish(volume)

    @query
    def count(self) -> int:
        return len(self.owners)


@pytest.mark.parametrize("engine", ENGINES)
def test_rows_and_timers_survive_an_upgrade(engine: str) -> None:
    with testing.cluster(AlarmsV2, version=1, engine=engine) as cluster:
        cluster.call(Alarms.arm, 1, DAY_S)
        with pytest.raises(RejectedError, match="upgrade"):
            cluster.call(AlarmsV2.count)
        cluster.upgrade()
        assert cluster.connect("ann").call(Alarms.arm, 2, 2 * DAY_S) == "ann"
        assert cluster.call(AlarmsV2.count) == 2
        cluster.advance(seconds=DAY_S)
        assert next(cluster.subscribe("rung")) == (0, 11)


def test_example_bank_transfers_atomically() -> None:
    app = find_application("simple_bank.py", Path(__file__).parents[2] / "examples")
    assert app is not None
    bank: Any = app.state_machine().definition
    with testing.cluster(bank, engine="epaxos") as cluster:
        cluster.call(bank.deposit, 1, 100)
        cluster.call(bank.deposit, 2, 2**63 - 31)
        assert cluster.call(bank.transfer, 1, 2, 30) == 70
        for amount, message in ((71, "is less than 71"), (1, "cannot exceed")):
            with pytest.raises(RejectedError, match=message):
                cluster.call(bank.transfer, 1, 2, amount)
        assert cluster.call(bank.balance, 1) == 70
    del APPLICATIONS[app.name]
