"""Tests for the log tail across epochs."""

import pytest

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.replica.catch_up import log_tail
from paxos_twisted.replica.catch_up.log_tail import RUN_OVERHEAD_BYTES, LogTail
from tests.replica.test_driver import InMemoryCluster


def run_epochs(count: int) -> tuple[LogTail, list[str]]:
    """Decide slot n at time n in epoch n, and return the tail of the epoch after the last, and the ended logs' IDs."""
    driver = InMemoryCluster().drivers[NodeId(1)]
    tail, log_ids = driver.tail, []
    for slot in map(Slot, range(count)):
        tail.add(slot, DecidedRun(slot, 1, b""))
        log_ids.append(tail.log_id)
        closed_logs = tail.close_epoch(slot, slot)
        driver.state.applied, driver.state.epoch = slot, slot + 1
        tail = LogTail(slot, driver.join_guard, driver.state)
        tail.closed_logs = closed_logs
    return tail, log_ids


def test_reader_follows_the_log_through_several_epochs() -> None:
    tail, log_ids = run_epochs(3)
    position, slots = (log_ids[0], NO_SLOT), []
    while not (page := tail.read_page(*position)).is_complete:
        slots += [run.slot for _, run in page.runs]
        position = page.next_position
    assert (slots, position) == ([0, 1, 2], (tail.log_id, 2))
    assert (tail.has_ended_since(2), tail.has_ended_since(3)) == (True, False)


def test_logs_of_past_epochs_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_tail, "TAIL_BYTES_MAX", 2 * RUN_OVERHEAD_BYTES)
    tail, log_ids = run_epochs(4)
    assert [closed_log.log_id for closed_log in tail.closed_logs] == log_ids[2:]
    assert tail.read_page(log_ids[0], NO_SLOT) is None


def test_run_that_the_snapshot_covers_is_ignored() -> None:
    tail, _ = run_epochs(1)
    tail.add(0, DecidedRun(Slot(0), 1, b""))
    assert tail.get_runs_after(Slot(0)) == []
    assert tail.last_slot == 0
    assert tail.close_epoch(Slot(0), Slot(0))[-1].runs == []


def test_run_is_served_only_once_it_is_applied() -> None:
    tail, _ = run_epochs(1)
    tail.add(0, DecidedRun(Slot(1), 1, b""))
    assert tail.read_page(tail.log_id, Slot(0)).runs == []
