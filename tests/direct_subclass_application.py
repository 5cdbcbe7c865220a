"""A direct subclass of `StateMachine` for version 0.5.0, which sets a flag where it would now inherit an interface."""

from collections.abc import Sequence
from typing import Any

import msgspec

from paxos_twisted.api import Table
from paxos_twisted.statemachine.state_machine import StateMachine


class Visit(msgspec.Struct, tag=True):
    user: str


class Visited(msgspec.Struct, tag=True):
    time_ms: int


class Visits(StateMachine):
    name = "visits"
    op_type = Visit
    result_type = Visited
    uses_time = True

    def __init__(self) -> None:
        self.visits = Table("visits", str, int)

    def apply(self: Any, op: Any, client: int) -> Any:
        self.visits[op.user] = self.time_ms
        return Visited(self.time_ms)

    def required_permissions(self, op: Any) -> Sequence[str]:
        return ()
