"""Tests for applications that keep an index in a table, which `rebuild_indexes` writes to."""

from typing import Any

import pytest

from paxos_twisted.api import Message, Table
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.statemachine.state_machine import StateMachine
from tests.statemachine.helpers import FAILED


class Score(Message):
    points: int


class Best(Message):
    should_write: bool = False


class Ranking(StateMachine):
    name = "ranking"
    op_type, result_type, read_types = Score | Best, Score, (Best,)

    def __init__(self) -> None:
        self.scores: Table[int, int] = Table("scores", int, int)
        self.ranks: Table[tuple[int, int], None] = Table("ranks", tuple[int, int], None)

    def rebuild_indexes(self) -> None:
        self.ranks.clear()
        self.ranks.update({(-points, player): None for player, points in self.scores.items()})

    def apply(self, op: Any, client: int) -> Score:
        if isinstance(op, Score):
            self.scores[client], self.ranks[-op.points, client] = op.points, None
        elif op.should_write:
            self.scores[client] = 0
        return Score(-next(iter(self.ranks))[0])


@pytest.mark.parametrize("cause", ["snapshot", "failed read"])
def test_rebuilt_rows_do_not_count_as_writes_of_the_next_operation(cause: str) -> None:
    state = ReplicatedState(Ranking(), 1000)
    state.apply(0, [Command(1, -1, 1, 1, Score(7))])
    if cause == "snapshot":
        chunks = list(iter_snapshot_chunks(state))
        state.install(0, chunks, compute_snapshot_digest(0, chunks))
    else:
        assert state.read(Best(should_write=True), 2, lambda: 0) == FAILED
    assert state.read(Best(), 2, lambda: 0) == Score(7)
