"""Tests for batching and the scheduling of session barriers."""

from types import SimpleNamespace

from msgspec.structs import replace

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.limits import Limits
from paxos_twisted.consensus.engine import Batch
from paxos_twisted.replica.requests.proposal_queue import ProposalQueue
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from tests.replica.fakes import RecordingIO, make_config, make_deposit


def count_barriers(alive: tuple[int, ...], new_session_count: int) -> list[int]:
    """Return the number of barriers that the live nodes propose in each of six 1 ms generations."""
    proposed: list[Batch] = []
    sessions = SimpleNamespace(new_session_count=new_session_count)
    state = SimpleNamespace(needs_barrier=True, barrier=b"", session_start=0, sessions=sessions)
    engine = SimpleNamespace(accepts_proposals=True, on_propose=proposed.append)
    proposers = [ProposalQueue(make_config(node), engine, state, RecordingIO().io, lambda size: None) for node in alive]
    counts = []
    for generation in range(6):
        state.session_start = generation
        for proposer in proposers * 2:
            proposer.propose_barrier_if_due(now_ms=generation)
        counts.append(len(proposed))
        proposed.clear()
    return counts


def test_consecutive_barriers_are_not_delayed() -> None:
    """If barriers were delayed, sessions could be created faster than they are evicted."""
    assert count_barriers((1, 2, 3), new_session_count=5000) == [1] * 6


def test_overdue_barrier_does_not_wait_for_dead_node() -> None:
    assert all(count_barriers((1, 2), new_session_count=100_000))


def test_full_run_is_proposed_and_cached() -> None:
    proposed, sizes = list[Batch](), list[int]()
    engine = SimpleNamespace(on_propose=proposed.append, on_clock=lambda now_s: None)
    raw, command = make_deposit(1)
    config = make_config(limits=Limits(run_bytes=2 * len(raw)))
    queue = ProposalQueue(config, engine, ReplicatedState(Bank(), 1000), RecordingIO().io, sizes.append)
    for _ in range(3):
        queue.add(raw, [command])
    assert (proposed, sizes) == ([Batch(raw * 2, 2)], [2 * len(raw)])
    assert queue.estimate_bytes(5) == 5 * len(raw)
    assert queue.pop_decoded(raw * 2) == ([command, command], 0.0)
    assert queue.pop_decoded(raw * 2) is None


def test_failing_deadline_poll_is_reported_and_proposes_nothing() -> None:
    def poll_due(now_ms: int, *position: int) -> None:
        raise ValueError("application bug")

    io, engine = RecordingIO(), SimpleNamespace(accepts_proposals=True, pending_count=0)
    time = SimpleNamespace(uses_time=False, has_deadlines=True, poll_due=poll_due)
    state = ReplicatedState(Bank(), 1000)
    queue = ProposalQueue(make_config(), engine, state, replace(io.io, time=time), lambda size: None)
    queue.propose_due(0)
    assert ([event.phase for event in io.events], queue.pending_count) == (["propose"], 0)
