"""Tests of membership planning. Nodes 1 to 7 are configured and running, and nodes 1 to 3 are the members."""

from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from paxos_twisted.admin.membership_plan import ChangeRefusedError, MembershipStep, plan_membership_change
from paxos_twisted.admin.schemas import MemberStatus
from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.config.config import Config, parse
from paxos_twisted.config.render import make_config
from tests.admin.statuses import UNREACHABLE, make_status

CONFIG = parse(make_config(3, cluster="test"))
MEMBERS = [MemberStatus.from_member_info(node.to_member_info(str(node.id))) for node in CONFIG.nodes[:3]]
MOVED = {"members": [*MEMBERS[:2], replace(MEMBERS[2], address="old:1")]}
LEADERLESS = {"leader": NO_NODE}
ERASED = {"storage_id": "new", "members": [], **LEADERLESS}

Changes = dict[int, dict[str, Any] | None]
"""The status fields in which each node differs from a healthy one, or None if it is unreachable."""


def plan(nodes: Sequence[int], changes: Changes, config: Config = CONFIG) -> MembershipStep | None:
    healthy = {"epoch": 1, "incarnation": "1-a", "members": MEMBERS}
    statuses = {
        node: UNREACHABLE
        if (fields := changes.get(node, {})) is None
        else make_status(node, **{**healthy, "storage_id": str(node), **fields})
        for node in config.members
    }
    return plan_membership_change(config, statuses, [NodeId(node) for node in nodes], nodes)


REFUSALS: list[tuple[str, list[int], Changes, bool]] = [
    ("no node reports the membership", [1, 2, 3], dict.fromkeys(CONFIG.members), True),
    ("two clusters are running", [1, 2, 3], {3: {"recovery_id": "r"}}, False),
    ("node 4 has data from epoch 2", [1, 2, 4], {4: {"epoch": 2, "members": []}}, False),
    ("node 4 has data of a newer cluster", [1, 2, 4], {4: {"incarnation": "2-b"}}, False),
    ("node 4 has the address other:1", [1, 2, 4], {4: {"address": "other:1"}}, False),
    ("node 4 has the address other:2", [1, 2, 4], {4: {"http": "other:2"}}, False),
    ("would move node 3", [1, 2, 3], {1: MOVED, 3: None}, False),
    ("cannot add node 4", [1, 2, 4], {4: None}, True),
    ("force-new-cluster 1", [1, 2, 3], dict.fromkeys(CONFIG.members, ERASED) | {1: LEADERLESS}, False),
    ("the last member cannot be removed", [], {}, False),
    ("have the data (only 1)", [1, 4, 5], {}, False),
    ("have the data (only 2)", [1, 2, 4], {1: None}, False),
    ("have the data (only 3)", [2, 3, 4], {2: {"role": "fenced"}}, False),
    ("none of the new members", [4, 5, 6], {}, False),
    ("node 3 has lost its files", [1, 2, 3], {3: {"role": "fenced", "files_lost": "node.db was deleted"}}, False),
]


@pytest.mark.parametrize(("text", "nodes", "changes", "is_unreachable"), REFUSALS, ids=[row[0] for row in REFUSALS])
def test_refusal(text: str, nodes: list[int], changes: Changes, is_unreachable: bool) -> None:
    with pytest.raises(ChangeRefusedError) as refusal:
        plan(nodes, changes)
    assert text in str(refusal.value)
    assert refusal.value.is_unreachable is is_unreachable


def test_no_partitions_mode_does_not_need_the_lowest_id() -> None:
    text = make_config(3, cluster="test", engine="primary-backup")
    changes: Changes = {1: None, 2: {"members": [*MEMBERS, MemberStatus(4, "")]}}
    assert plan([1, 2, 3], changes, parse(text + "primary_backup: {mode: no-partitions}\n"))


@pytest.mark.parametrize("changes", [{}, {3: None}], ids=["healthy", "member is down"])
def test_matching_membership_needs_no_step(changes: Changes) -> None:
    assert plan([1, 2, 3], changes) is None


@pytest.mark.parametrize(
    ("nodes", "changes", "members", "joining", "leaving"),
    [
        pytest.param([1, 2, 4], {}, [1, 2, 4], [4], [3], id="replace"),
        pytest.param([1, 2, 4], {3: None}, [1, 2, 4], [4], [], id="replace a failed member"),
        pytest.param([1], {}, [1], [], [2, 3], id="shrink"),
        pytest.param(CONFIG.members, {}, [1, 2, 3, 4, 5], [4, 5, 6, 7], [], id="grow in two steps"),
        pytest.param([1, 2, 3], {3: ERASED}, [1, 2, 3], [3], [], id="new disk"),
        pytest.param([1, 2, 3], {3: {"role": "fenced"}}, [1, 2, 3], [3], [], id="fenced"),
        pytest.param([1, 2, 3], {3: MOVED}, [1, 2, 3], [], [], id="mismatched addresses"),
    ],
)
def test_step(nodes: list[int], changes: Changes, members: list[int], joining: list[int], leaving: list[int]) -> None:
    step = plan(nodes, changes)
    assert step is not None
    assert [member.node for member in step.members] == members
    assert (step.joining, [member.node for member in step.leaving]) == (joining, leaving)
