"""A node that has left does not hear who is logged out."""

from unittest.mock import Mock

import pytest

from paxos_twisted.common.principal import Who
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.node_metadata import Standing
from paxos_twisted.protocol.command import Seat
from paxos_twisted.replica.log_tail import Tail
from paxos_twisted.server.web.authorization import LAST_WORDS_MS, Guard
from paxos_twisted.server.web.http import Refusal
from paxos_twisted.statemachine.users import Users


def test_it_tells_archives_how_its_epoch_has_ended_and_then_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    parts, ann = Mock(), Who("demo", "user", "ann")
    parts.driver.participation.standing = Standing(forgotten="the members are others")
    tail = parts.driver.tail = Tail(NO_SLOT, Mock(), Mock())
    tail.add(0, Mock(slot=0, count=1, body=b"the seal"))
    tail.ended = tail.end(Slot(0), Slot(0))
    guard = Guard(lambda: parts, Mock(), Users)
    monkeypatch.setattr("time.monotonic_ns", lambda: LAST_WORDS_MS * 1_000_000)
    guard.check(ann, "", "archive")
    monkeypatch.setattr("time.monotonic_ns", lambda: 2 * LAST_WORDS_MS * 1_000_000)
    with pytest.raises(Refusal, match="is no member any more"):
        guard.check(ann, "", "archive")


def test_one_that_has_missed_its_removal_gives_the_old_members_nothing() -> None:
    parts, other = Mock(), Who("demo", "node", "2")
    seats = tuple(Seat(NodeId(node), "", "", f"disk {node}") for node in (1, 2, 3))
    participation = parts.driver.participation
    participation.standing = Standing(forgotten="the members are others", seats=seats)
    guard = Guard(lambda: parts, Mock(), Users)
    participation.identity = "disk 4"  # it has seen the seal that names these
    guard.check(other, "", "backup")
    participation.identity = "disk 1"
    with pytest.raises(Refusal, match="is no member any more"):
        guard.check(other, "", "backup")
