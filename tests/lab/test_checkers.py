"""The properties that every story must show: a run that is well, and every way in which it can be not."""

from typing import Any

import pytest

from paxos_twisted.admin.admin_client import Commands, NodeStatus
from paxos_twisted.admin.consistency_check import Check, Statuses
from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted_lab.checkers import Counts, answered_all, led_as_expected, took_effect_once, took_one_slot


def status(node: int, slots: int, *, commands: int | None = None, changes: int = 1, **more: Any) -> NodeStatus:
    counts = Commands(applied=slots if commands is None else commands)
    about = {"application": "bank", "pid": 10 + node, "uptime_s": float(slots), **more}
    return NodeStatus("lab", node, applied=Slot(slots - 1), leader_changes=changes, commands=counts, **about)


def nodes(*found: NodeStatus) -> Statuses:
    return {NodeId(one.node): one for one in found}


BEFORE = nodes(status(1, 10), status(2, 10), status(3, 10))
"""Then 100 requests are answered, and node 3 dies and comes back."""


def after(commands: int = 110, changes: int = 2, slots: int = 110) -> Statuses:
    calm = [status(node, slots, commands=commands, changes=changes) for node in (1, 2)]
    return nodes(*calm, status(3, slots, commands=commands, pid=99, uptime_s=1.0))


@pytest.mark.parametrize(
    ("check", "verdict"),
    [
        pytest.param(answered_all(100, 100, 0, 0), "ok", id="every request is answered"),
        pytest.param(answered_all(99, 100, 1, 0), "violation", id="one is refused"),
        pytest.param(took_effect_once(BEFORE, after(), Counts(100, 0)), "ok", id="each took effect once"),
        pytest.param(took_effect_once(BEFORE, after(111), Counts(100, 0)), "violation", id="one took effect twice"),
        pytest.param(took_effect_once(BEFORE, after(109), Counts(100, 0)), "violation", id="an answered one is lost"),
        pytest.param(took_effect_once(BEFORE, after(111), Counts(100, 1)), "ok", id="one with an unknown outcome did"),
        pytest.param(took_one_slot(BEFORE, after(), 100), "ok", id="each took one slot"),
        pytest.param(took_one_slot(BEFORE, after(slots=111), 100), "violation", id="one took two slots"),
        pytest.param(led_as_expected(BEFORE, after(), {3}, 1, 1), "ok", id="another one took over"),
        pytest.param(led_as_expected(BEFORE, after(changes=1), {3}, 1, 1), "violation", id="nobody took over"),
        pytest.param(led_as_expected(BEFORE, after(changes=5), {3}, 1, 1), "violation", id="leadership flaps"),
        pytest.param(led_as_expected(BEFORE, after(), {1, 2}, 1, 1), "unknown", id="nobody was left alone"),
    ],
)
def test_what_is_not_well_is_noticed(check: Check, verdict: str) -> None:
    assert check.verdict == verdict, check.text
