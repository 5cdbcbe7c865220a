"""Tests that a class from version 0.5.0 behaves as it did until the upgrade is finalized."""

from dataclasses import dataclass
from enum import Enum
from typing import Any

import pytest

from paxos_twisted.api import Application, Table, command, replace
from paxos_twisted.statemachine.rules import STRICT_FORMAT
from tests.statemachine.applications.test_application import Replica
from tests.statemachine.helpers import FAILED, OLD_FORMAT


@dataclass(frozen=True)
class Point:
    x: int


class Plan(Enum):
    GOLD = "gold"


class Old(Application):
    def __init__(self) -> None:
        self.rows = Table("rows", int, int)

    @command
    def reverse(self) -> None:
        list(reversed(self.rows))

    @command
    def move(self) -> None:
        replace(Point(1), x=2)

    @command
    def sort_locally(self) -> None:
        Table("scratch", str, int)[Plan.GOLD] = 1  # type: ignore[index]


@pytest.mark.parametrize(
    ("method", "old_result", "new_result"),
    [
        (Old.reverse, FAILED, None),
        (Old.move, FAILED, None),
        (Old.sort_locally, None, FAILED),
    ],
)
def test_outcome_changes_only_with_the_format(method: Any, old_result: Any, new_result: Any) -> None:
    replica = Replica(Old)
    replica.state.application.format = OLD_FORMAT
    assert replica.call(method) == old_result
    replica.state.application.format = STRICT_FORMAT
    assert replica.call(method) == new_result
