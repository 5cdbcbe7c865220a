"""Tests for reads that go through the log, which only the client's node executes."""

from typing import Any

import pytest

from paxos_twisted.api import Message, Table
from paxos_twisted.protocol.command import Command, UserChange
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.users import make_session_id
from tests.statemachine.helpers import FAILED


class Read(Message):
    name: str


class Total(Message):
    value: int


class FaultyCounter(StateMachine):
    name = "faulty"
    op_type = Read
    result_type = Total
    read_types = (Read,)

    def __init__(self) -> None:
        self.totals = Table("totals", str, int)

    def apply(self, op: Read, client: int) -> Total:
        return Total(self.totals.setdefault(op.name, 0))


@pytest.mark.parametrize("is_ordered", [True, False])
@pytest.mark.parametrize("has_user", [True, False])
def test_read_that_writes_does_not_cause_divergence(is_ordered: bool, has_user: bool) -> None:
    def apply_read(*, is_awaited: bool) -> tuple[Any, list[bytes]]:
        state = ReplicatedState(FaultyCounter(), 10**6, is_ordered=is_ordered)
        state.is_awaited = lambda client: is_awaited
        state.apply(0, [UserChange("", 0, "set", "ann", ("all",)) if has_user else None])
        client = make_session_id(state.users.get_user_id("ann") if has_user else 0, 1)
        (result,) = state.apply(1, [Command(client, state.session_start, 1, 1, Read("visits"))])
        return result, list(iter_snapshot_chunks(state))

    result, snapshot = apply_read(is_awaited=True)
    assert snapshot == apply_read(is_awaited=False)[1]
    assert result == FAILED
