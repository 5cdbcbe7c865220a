"""What a node proposes by itself."""

from types import SimpleNamespace
from typing import Any, cast

from paxos_twisted.core.engine import Batch
from paxos_twisted.replica.chores import Chores


def test_the_next_barrier_does_not_wait_if_the_last_one_was_not_enough() -> None:
    """Else sessions could be opened faster than they go."""
    proposed: list[Batch] = []
    state = SimpleNamespace(wants_barrier=True, barrier=b"", birth=0)
    engine = SimpleNamespace(takes_commands=True, on_propose=proposed.append)
    nodes = [
        Chores(cast(Any, SimpleNamespace(node=node, addresses=(1, 2, 3), state=state, engine=engine)), None)
        for node in (1, 2, 3)
    ]
    for generation in range(7):
        state.birth = generation
        for chores in nodes * 2:
            chores.propose_barrier_if_due(now_ms=generation)
        assert len(proposed) == generation + 1
