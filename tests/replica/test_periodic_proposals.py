"""Tests for the scheduling of session barriers."""

from types import SimpleNamespace
from typing import Any, cast

from paxos_twisted.consensus.engine import Batch
from paxos_twisted.replica.periodic_proposals import PeriodicProposer


def count_barriers(alive: tuple[int, ...], new_session_count: int) -> list[int]:
    """Return the number of barriers that the live nodes propose in each of six 1 ms generations."""
    proposed: list[Batch] = []
    sessions = SimpleNamespace(new_session_count=new_session_count)
    state = SimpleNamespace(needs_barrier=True, barrier=b"", session_start=0, sessions=sessions)
    engine = SimpleNamespace(accepts_proposals=True, on_propose=proposed.append)
    proposers = [
        PeriodicProposer(cast(Any, SimpleNamespace(node=node, addresses=(1, 2, 3), state=state, engine=engine)), None)
        for node in alive
    ]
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
