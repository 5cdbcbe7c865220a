"""A node that has left does not hear who is logged out."""

from unittest.mock import Mock

import pytest

from paxos_twisted.core.standing import Standing
from paxos_twisted.core.users import Users
from paxos_twisted.identity import Who
from paxos_twisted.node.guard import LAST_WORDS_MS, Guard
from paxos_twisted.observe.http import Refusal
from paxos_twisted.replica.tail import Tail
from paxos_twisted.types import NO_SLOT, Slot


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
