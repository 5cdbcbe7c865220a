"""Tests that the lab uses the history of a remote client only if it has read all of it."""

from types import SimpleNamespace
from typing import Any

import pytest

from paxos_twisted.apps.bank.model import BankModel
from paxos_twisted.checker.failover.loaders import load_timelines
from paxos_twisted.checker.history import History, HistoryError, write_history
from paxos_twisted_lab.harness.backend import RemoteHistory
from paxos_twisted_lab.harness.load import Load, LoadError
from tests.checker.histories import build_history

LINES = list(write_history(build_history(("deposit 1 5", "5", 0, 1)), BankModel()))


def merge(lines: list[bytes]) -> Any:
    backend = SimpleNamespace(config=SimpleNamespace(shared=SimpleNamespace(application="bank")), uncertainty_ns=0)
    load: Any = SimpleNamespace(
        backend=backend, history=History(), remote_timelines=[], completed=0, rejected=0, unknown=0, reads=0
    )
    Load.merge_remote_history(load, RemoteHistory("far", lines, 0))
    return load


def test_whole_history_is_merged() -> None:
    load = merge(LINES)
    assert load.completed == len(load.history.operations) == len(load.remote_timelines[0].replies) == 1


@pytest.mark.parametrize("lines", [[], LINES[:1], [LINES[0], LINES[1][:-9]], [b"Killed\n"]])
def test_partial_history_is_refused(lines: list[bytes]) -> None:
    with pytest.raises(LoadError, match="the history from far is"):
        merge(lines)


def test_timeline_does_not_skip_a_damaged_line() -> None:
    with pytest.raises(HistoryError, match="ends inside a JSON object"):
        load_timelines([LINES[0].decode(), LINES[1].decode()[:-9]])
