"""Tests of the choice of a node's memory as the source of a backup."""

import msgspec
import pytest

from paxos_twisted.admin.admin_client import NodeUnreachableError
from paxos_twisted.admin.schemas import MemberStatus, NodeStatus
from paxos_twisted.cli.memory_backup import find_memory_source
from paxos_twisted.common.types import StateStatus


def intact(applied, **fields):
    defaults = {"engine": "multipaxos", "state_status": StateStatus.VERIFIED}
    members = [MemberStatus(node, "", "") for node in (1, 2, 3)]
    return NodeStatus("demo", 0, applied=applied, members=members, **defaults | fields)


def lost(applied, **fields):
    return intact(applied, files_lost="node.db was replaced", **fields)


def epaxos(applied, *prefix):
    return lost(applied, engine="epaxos", executed_set=msgspec.msgpack.encode([prefix, [[]] * 3]) if prefix else None)


DOWN = NodeUnreachableError("refused")


@pytest.mark.parametrize(
    ("statuses", "expected"),
    [
        ([lost(5), lost(7), lost(6)], (2, [])),
        ([lost(5), lost(6), intact(7)], (3, [])),
        ([lost(9), lost(7, epoch=1), lost(6)], (2, [])),
        ([lost(5), lost(6), DOWN], (2, ["node 3 does not answer"])),
        ([lost(5), lost(6), lost(9, state_status=StateStatus.LOST)], (2, ["the state of node 3 is lost"])),
        ([epaxos(3, 1, 1, 0), epaxos(3, 1, 1, 1), epaxos(2, 1, 0, 0)], (2, [])),
        (
            [epaxos(4, 3, 1, 0), epaxos(3, 1, 2, 0), epaxos(2, 1, 1, 0)],
            (1, ["node 2 has applied commands that it has not"]),
        ),
        (
            [epaxos(4, 3, 1, 0), epaxos(3), epaxos(2, 1, 1, 0)],
            (1, ["its commands cannot be compared with those of node 2"]),
        ),
        ([lost(5), intact(7), intact(7)], None),
        ([lost(5), DOWN, DOWN], None),
        ([lost(5), lost(5), intact(7, ready=True)], None),
        ([DOWN, DOWN, DOWN], None),
    ],
)
def test_most_advanced_node_is_chosen_only_if_no_quorum_can_return(statuses, expected):
    assert find_memory_source(dict(enumerate(statuses, 1))) == expected
