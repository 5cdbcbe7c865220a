"""Tests that a replica budgets its work by the time that it takes, on a clock that the application advances."""

from typing import Any

import msgspec
import pytest

from paxos_twisted.api import Application, Table, command, query
from paxos_twisted.apps.etcd.operations import LeaseGrant
from paxos_twisted.apps.etcd.state_machine import Etcd
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.protocol.client import ANY_STALENESS, ReadRequest
from paxos_twisted.protocol.command import Command
from paxos_twisted.replica.clocks.due_pacer import BATCH_S, FIRST_BATCH_SIZE
from paxos_twisted.replica.clocks.proposer_time import DUE_POLL_INTERVAL_MS
from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
from tests.replica.requests.test_reads import Reads
from tests.replica.test_driver import CLIENT, InMemoryCluster, end_turn


class Chores(Application):
    def __init__(self) -> None:
        self.done = Table("done", int, bool)

    @command
    def work(self) -> None:
        self.done[len(self.done)] = True

    @query
    def look(self) -> int:
        return len(self.done)

    @command
    def plan(self, count: int) -> None:
        for number in range(count):
            self.context.schedule(self.context.now_ms, Chores.finish, number)

    @command(internal=True)
    def finish(self, number: int) -> None:
        self.done[number] = True

    @command
    def start_repeating(self) -> None:
        self.context.schedule(self.context.now_ms, Chores.repeat, 0)

    @command(internal=True)
    def repeat(self, number: int) -> None:
        self.done[number] = True
        self.context.schedule(self.context.now_ms, Chores.repeat, number + 1)


class SlowCluster:
    """A cluster on whose leader each operation takes `operation_s`."""

    def __init__(self, operation_s: float) -> None:
        self.work_s = 0.0
        self.cluster = InMemoryCluster(make_application=get_state_machine_class(Chores), work_clock=lambda: self.work_s)
        self.cluster.run(1000)
        self.leader = self.cluster.drivers[self.cluster.leader]
        self.host = self.cluster.hosts[self.cluster.leader]
        self.application = self.leader.state.application
        self._seq = 0
        apply = self.application.apply

        def apply_slowly(op: Any, client: int) -> Any:
            self.work_s += operation_s
            return apply(op, client)

        self.application.apply = apply_slowly

    def make_op(self, name: str, *args: Any) -> Any:
        return self.application.client_operations[name][-1](*args)

    def submit(self, name: str, *args: Any) -> None:
        self._seq += 1
        request = Command(CLIENT, 0, self._seq, 1, self.make_op(name, *args))
        self.leader.on_requests(msgspec.msgpack.encode(request), [request])

    def observe_turns(self, observer: Any) -> None:
        """Call `observer` after each of the leader's turns."""
        flush = self.leader.flush

        def flush_and_observe() -> None:
            flush()
            observer()

        self.leader.flush = flush_and_observe

    @property
    def done_count(self) -> int:
        return len(self.application.application.done)


def test_turn_ends_after_a_slow_command_whatever_cost_it_declares() -> None:
    slow = SlowCluster(0.02)
    turns = []
    slow.observe_turns(lambda: turns.append((slow.done_count, slow.leader.is_busy)))
    for _ in range(50):
        slow.submit("Work")
    slow.cluster.settle()
    assert {count for count, _ in turns} >= set(range(1, 51))
    assert all(is_busy for count, is_busy in turns if 0 < count < 50), "clients would try another node"
    assert not slow.leader.is_busy


def test_turn_ends_after_a_slow_read() -> None:
    slow = SlowCluster(0.02)
    reads = Reads(3, ANY_STALENESS)
    reads.reads = [ReadRequest(CLIENT, seq, slow.make_op("Look")) for seq in range(3)]
    slow.leader.on_reads(reads)
    for count in 1, 2, 3:
        assert end_turn(slow.leader, slow.host) == (count < 3)
        assert len(reads.replies) == count


def test_backlog_of_timers_does_not_wait_for_further_polls() -> None:
    slow = SlowCluster(1e-5)
    slow.submit("Plan", 700)
    slow.cluster.settle()
    slow.cluster.run(DUE_POLL_INTERVAL_MS)
    assert slow.done_count == 700


def test_slow_timers_are_proposed_in_short_batches() -> None:
    slow = SlowCluster(0.02)
    slow.submit("Plan", 60)
    slow.cluster.settle()
    backlogs_s = []
    slow.observe_turns(lambda: backlogs_s.append((slow.done_count, 0.02 * slow.leader.apply_queue.command_count)))
    slow.cluster.run(DUE_POLL_INTERVAL_MS)
    assert slow.done_count == 60
    assert max(seconds for count, seconds in backlogs_s if count >= FIRST_BATCH_SIZE) <= BATCH_S


def test_timer_that_is_always_due_runs_once_per_poll() -> None:
    slow = SlowCluster(1e-5)
    slow.submit("StartRepeating")
    slow.cluster.settle()
    slow.cluster.run(5 * DUE_POLL_INTERVAL_MS)
    assert slow.done_count == 5


def test_stall_during_a_backlog_of_expiries_ends_no_other_lease() -> None:
    cluster = InMemoryCluster(make_application=Etcd)
    cluster.run(1000)
    leader = cluster.drivers[cluster.leader]
    for lease, ttl in enumerate([10, *[2] * (FIRST_BATCH_SIZE + 1)], 1):
        request = Command(CLIENT, 0, lease, 1, LeaseGrant(lease, ttl))
        leader.on_requests(msgspec.msgpack.encode(request), [request])
    cluster.settle()
    leases = leader.state.application.leases.table
    flush = leader.flush

    def flush_and_stall() -> None:
        flush()
        if len(leases) == 2:
            leader.flush = flush
            cluster.now_ms += 20_000

    leader.flush = flush_and_stall
    cluster.run(2500)
    assert cluster.now_ms > 20_000
    assert 1 in leases


@pytest.mark.parametrize("burst", [1, 150])
def test_snapshots_keep_the_replay_short(burst: int) -> None:
    operation_s = 0.125
    slow = SlowCluster(operation_s)
    leader = slow.leader
    replays_s = []

    def tick_and_measure() -> None:
        if leader.apply_queue.command_count:  # Ticks go on during a backlog.
            leader.on_tick(slow.cluster.now_ms)
        latest = leader.snapshots.latest
        replays_s.append(operation_s * (leader.state.applied - (0 if latest is None else latest.slot)))

    slow.observe_turns(tick_and_measure)
    for _ in range(150 // burst):
        for _ in range(burst):
            slow.submit("Work")
        slow.cluster.run(TICK_MS)
    assert slow.done_count == 150
    assert LIMITS.replay_budget_s <= max(replays_s) < LIMITS.replay_budget_s + 1
