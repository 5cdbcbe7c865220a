"""Unit tests for the primary-backup components. Citations refer to `docs/protocol-rules.md`."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.base.batch_queue import BatchQueue
from paxos_twisted.consensus.engine import Batch
from paxos_twisted.consensus.primary_backup.log import LogEntry, ReplicaLog
from paxos_twisted.consensus.primary_backup.messages import Message
from paxos_twisted.consensus.primary_backup.pre_vote import REJOIN_BACKOFF_MS_MAX, RejoinBackoff
from paxos_twisted.consensus.primary_backup.progress import FollowerState, PrimaryState
from paxos_twisted.consensus.primary_backup.restore import restore
from paxos_twisted.consensus.primary_backup.view import View, ViewChange, ViewRegister, encode_change, first_view
from paxos_twisted.consensus.records import (
    AduRecord,
    AppendRecord,
    DecisionRecord,
    LogRecord,
    PromiseRecord,
    ViewEnteredRecord,
    ViewLogRecord,
    ViewSnapshotRecord,
    VoteRecord,
)
from paxos_twisted.protocol.command import NOOP

NODE_1, NODE_2, NODE_3, NODE_4 = map(NodeId, (1, 2, 3, 4))


def make_command(number: int) -> bytes:
    """Return a one-byte command."""
    return bytes([number])


# Views [rule 82]


def apply_changes(*changes: ViewChange) -> ViewRegister:
    register = ViewRegister(first_view([NODE_3, NODE_1, NODE_2]))
    for change in changes:
        register.apply(encode_change(change), 1)
    return register


def test_first_view_lists_all_members_in_id_order() -> None:
    view = first_view([NODE_3, NODE_1, NODE_2])
    assert (view.number, view.primary, view.backups) == (1, 1, (2, 3))


@pytest.mark.parametrize(
    ("changes", "view"),
    [
        pytest.param(
            [ViewChange(1, (NODE_2, NODE_3), 7)],
            View(2, (NODE_2, NODE_3), 7),
            id="a change to the current view applies",
        ),
        pytest.param(
            [ViewChange(1, (NODE_2, NODE_3), 7), ViewChange(1, (NODE_3,), 8)],
            View(2, (NODE_2, NODE_3), 7),
            id="the first of two competing changes wins",
        ),
        pytest.param(
            [ViewChange(2, (NODE_3,), 8)], View(1, (NODE_1, NODE_2, NODE_3)), id="a change to a later view is ignored"
        ),
        pytest.param([ViewChange(1, (), 8)], View(1, (NODE_1, NODE_2, NODE_3)), id="an empty view is ignored"),
        pytest.param(
            [ViewChange(1, (NODE_2, NODE_2), 8)], View(1, (NODE_1, NODE_2, NODE_3)), id="duplicate members are ignored"
        ),
        pytest.param(
            [ViewChange(1, (NODE_1, NODE_2), 7), ViewChange(2, (NODE_1, NODE_2), 7)],
            View(3, (NODE_1, NODE_2), 7),
            id="unchanged members still advance the view",
        ),
    ],
)
def test_view_register(changes: list[ViewChange], view: View) -> None:
    assert apply_changes(*changes).view == view


@pytest.mark.parametrize("body", [NOOP, b"\x01", b"\x93\x07\x08\x09"], ids=["a no-op", "a number", "something else"])
def test_register_ignores_other_commands(body: bytes) -> None:
    register = apply_changes()
    assert register.apply(body, 1) == []
    assert register.view == first_view([NODE_1, NODE_2, NODE_3])


# Commit point [rule 80]


def make_primary(*members: NodeId) -> PrimaryState:
    return PrimaryState(NODE_1, View(5, (NODE_1, *members), 1), 10, 14, [NODE_2, NODE_3, NODE_4], 100)


@pytest.mark.parametrize(
    ("local_acked", "acked", "committed"),
    [
        pytest.param(14, {NODE_2: 14, NODE_3: 12}, 12, id="the slowest backup decides"),
        pytest.param(11, {NODE_2: 14, NODE_3: 14}, 11, id="the primary's own disk counts like a backup's"),
        pytest.param(14, {NODE_2: 14, NODE_3: 14, NODE_4: -1}, 14, id="a node outside the view does not count"),
        pytest.param(14, {NODE_2: 14}, -1, id="a backup without an acknowledgment blocks commits"),
    ],
)
def test_commit_point(local_acked: int, acked: dict[NodeId, int], committed: int) -> None:
    primary = make_primary(NODE_2, NODE_3)
    primary.acked = local_acked
    for node, slot in acked.items():
        primary.followers[node].on_ack(slot, 0, 100)
    assert primary.commit_point() == committed


def test_commit_waits_for_joining_node() -> None:
    primary = make_primary(NODE_2)
    primary.acked = 14
    primary.followers[NODE_2].on_ack(14, 0, 100)
    primary.followers[NODE_3].on_ack(11, 0, 100)
    assert primary.commit_point() == 14
    primary.followers[NODE_3].state = FollowerState.REQUIRED
    assert primary.commit_point() == 11


def test_requested_join_cannot_be_canceled() -> None:
    primary = make_primary(NODE_2)
    primary.followers[NODE_3].state = primary.followers[NODE_4].state = FollowerState.REQUIRED
    primary.on_view_requested((NODE_1, NODE_2, NODE_3))
    primary.cancel_join(NODE_3)
    primary.cancel_join(NODE_4)
    assert primary.joining == {NODE_3}


# Replica log


def test_later_view_overwrites_entries() -> None:
    log = ReplicaLog()
    assert log.put(LogEntry(0, 2, make_command(1) + make_command(2), 2))
    assert log.put(LogEntry(1, 3, make_command(9), 1))
    assert [(entry.slot, entry.view_number, entry.body) for entry in log.entries] == [
        (0, 2, make_command(1)),
        (1, 3, make_command(9)),
    ]


def test_duplicate_entry_is_not_stored() -> None:
    log = ReplicaLog()
    log.put(LogEntry(0, 2, make_command(1) + make_command(2), 2))
    assert not log.put(LogEntry(0, 2, make_command(1) + make_command(2), 2))
    assert not log.put(LogEntry(1, 2, make_command(2), 1))


def test_matching_prefix_ends_at_gap_or_other_view() -> None:
    log = ReplicaLog()
    log.put(LogEntry(0, 2, make_command(1), 1))
    log.put(LogEntry(2, 3, make_command(3), 1))
    assert (log.last_matching_slot(2), log.last_matching_slot(3), log.end) == (0, -1, 0)
    log.put(LogEntry(0, 3, make_command(1), 1))
    log.put(LogEntry(1, 3, make_command(2), 1))
    assert (log.last_matching_slot(2), log.last_matching_slot(3), log.end) == (-1, 2, 2)


def test_discard_removes_only_uncommitted_entries() -> None:
    log = ReplicaLog()
    log.put(LogEntry(0, 2, b"".join(map(make_command, range(5))), 5))
    log.commit(1)
    log.discard_from(3)
    assert log.end == 2
    log.discard_from(0)
    assert log.end == 1, "committed entries must be retained"


@given(
    st.lists(
        st.tuples(st.integers(0, 12), st.integers(1, 4), st.integers(1, 5), st.booleans()), min_size=1, max_size=25
    )
)
def test_log_matches_per_slot_model(puts: list[tuple[int, int, int, bool]]) -> None:
    """As on a real backup, the view numbers of successive entries never decrease."""
    log, slots = ReplicaLog(), {}
    view_number = 0
    for slot, count, step, is_new in puts:
        view_number += step if is_new or not view_number else 0
        body = b"".join(make_command((number * 7 + view_number) % 100) for number in range(slot, slot + count))
        log.put(LogEntry(slot, view_number, body, count))
        for number in range(slot, slot + count):
            slots[number] = (view_number, make_command((number * 7 + view_number) % 100))
    end = -1
    while end + 1 in slots:
        end += 1
    assert log.end == end
    last_matching = -1
    while slots.get(last_matching + 1, (None,))[0] == view_number:
        last_matching += 1
    assert log.last_matching_slot(view_number) == last_matching
    for number, (expected_view, value) in slots.items():
        entry = log.entries.find(number)
        assert entry is not None
        assert (entry.view_number, entry.body[number - entry.slot : number - entry.slot + 1]) == (expected_view, value)


# Restart


def append_record(view_number: int, slot: int, values: str, adu: int) -> AppendRecord:
    return AppendRecord(view_number, slot, len(values), b"".join(make_command(ord(value)) for value in values), adu)


def recover(entries: list[LogRecord]) -> Any:
    return restore(entries, -1)


def log_text(log: ReplicaLog) -> str:
    """Return the log's contiguous commands as a string."""
    return b"".join(entry.body for entry in log.iter_entries(log.first, log.end + 1, 10_000)).decode()


@pytest.mark.parametrize(
    ("entries", "adu", "contents"),
    [
        pytest.param([], -1, "", id="an empty log"),
        pytest.param([append_record(2, 0, "abc", -1)], -1, "abc", id="appended entries are not committed"),
        pytest.param(
            [append_record(2, 0, "abc", -1), append_record(2, 3, "d", 1)],
            1,
            "abcd",
            id="the recorded adu marks the commit point",
        ),
        pytest.param(
            [append_record(2, 0, "abc", -1), append_record(3, 1, "xy", 0)],
            0,
            "axy",
            id="a later view overwrites entries",
        ),
        pytest.param(
            [append_record(2, 0, "abc", -1), ViewEnteredRecord(3, (NODE_2, NODE_1), 7, 1), append_record(3, 1, "x", 0)],
            0,
            "ax",
            id="entering a view discards entries beyond its stop",
        ),
        pytest.param(
            [append_record(3, 0, "abc", -1), ViewEnteredRecord(3, (NODE_2, NODE_1), 7, None)],
            -1,
            "abc",
            id="a restated view discards nothing",
        ),
        pytest.param(
            [append_record(2, 0, "a", -1), DecisionRecord(1, 2, b"yz"), append_record(3, 3, "d", 2)],
            2,
            "ayzd",
            id="fetched runs are committed",
        ),
        pytest.param([DecisionRecord(0, 2, b"yz")], 1, "yz", id="a fetched run advances adu"),
        pytest.param([append_record(2, 0, "abc", -1), AduRecord(2)], 2, "abc", id="an AduRecord advances adu"),
    ],
)
def test_restore_rebuilds_log(entries: list[LogRecord], adu: int, contents: str) -> None:
    restored = recover(entries)
    assert (restored.log.adu, log_text(restored.log)) == (adu, contents)
    restored.log.check_invariants()


def test_restore_unwraps_view_log_records_from_last_snapshot() -> None:
    snapshot = ViewSnapshotRecord(3, 4, (NODE_2, NODE_1), 9, 1001, ((4, 1, 1001, b"v"),))
    records: list[LogRecord] = [
        ViewLogRecord(PromiseRecord(1)),
        snapshot,
        ViewLogRecord(VoteRecord(2001, 5, 1, b"w", 4)),
    ]
    restored = recover(records)
    assert restored.view_snapshot == snapshot
    assert restored.view_records == [
        PromiseRecord(1001),
        VoteRecord(1001, 4, 1, b"v", 3),
        VoteRecord(2001, 5, 1, b"w", 4),
    ]


# Other components


def test_proposal_queue_splits_runs_to_fit_window() -> None:
    queue = BatchQueue(4, 1000)
    queue.add(Batch(bytes(range(1, 4)), 3))
    queue.add(Batch(bytes(range(4, 11)), 7))
    runs = []
    while (batch := queue.take(4)) is not None:
        runs.append(batch.body)
    assert b"".join(runs) == bytes(range(1, 11))
    assert [len(run) for run in runs] == [4, 4, 2]
    assert queue.count == 0


def test_rejoin_backoff_grows_and_resets() -> None:
    backoff = RejoinBackoff(100)
    delays = []
    now = 0
    for _ in range(12):
        backoff.on_removed(NODE_2, now)
        delay = 0
        while not backoff.may_rejoin(NODE_2, now + delay):
            delay += 50
        delays.append(delay)
        now += delay + 10
    assert delays[:4] == [0, 100, 200, 400]
    assert delays == sorted(delays)
    assert delays[-1] == REJOIN_BACKOFF_MS_MAX
    backoff.on_removed(NODE_2, now + 60_000)
    assert backoff.may_rejoin(NODE_2, now + 60_000)


def test_message_tags_are_unique_and_in_engine_range() -> None:
    kinds = msgspec.inspect.type_info(Message).types  # type: ignore[attr-defined]
    tags = [kind.tag for kind in kinds]
    assert len(set(tags)) == len(tags)
    # The catch-up messages are shared with Multi-Paxos.
    assert all(70 <= tag <= 99 for tag in tags if tag not in (10, 11))


def test_log_is_read_and_merged_within_the_requested_bounds() -> None:
    log = recover([append_record(2, 0, "ab", -1), append_record(2, 2, "c", -1), append_record(2, 3, "de", -1)]).log
    assert [entry.body for entry in log.iter_entries(1, 4, 100)] == [b"b", b"c", b"d"]
    assert [entry.body for entry in log.merge_entries(0, 5, 3, run_bytes=3)] == [b"abc", b"de"]
