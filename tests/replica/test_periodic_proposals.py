"""What a node proposes by itself."""

from types import SimpleNamespace
from typing import Any, cast

from paxos_twisted.consensus.engine import Batch
from paxos_twisted.replica.periodic_proposals import Chores


def barriers(alive: tuple[int, ...], opened: int) -> list[int]:
    """How many barriers these nodes of three propose in each of some generations, which take a millisecond each."""
    proposed: list[Batch] = []
    state = SimpleNamespace(wants_barrier=True, barrier=b"", birth=0, sessions=SimpleNamespace(opened=opened))
    engine = SimpleNamespace(takes_commands=True, on_propose=proposed.append)
    nodes = [
        Chores(cast(Any, SimpleNamespace(node=node, addresses=(1, 2, 3), state=state, engine=engine)), None)
        for node in alive
    ]
    counts = []
    for generation in range(6):
        state.birth = generation
        for chores in nodes * 2:
            chores.propose_barrier_if_due(now_ms=generation)
        counts.append(len(proposed))
        proposed.clear()
    return counts


def test_the_next_barrier_does_not_wait_if_the_last_one_was_not_enough() -> None:
    """Else sessions could be opened faster than they go."""
    assert barriers((1, 2, 3), opened=5000) == [1] * 6


def test_nobody_waits_for_a_dead_node_while_sessions_pile_up() -> None:
    assert all(barriers((1, 2), opened=100_000))
