"""The node's writes: their numbers, their order, and what waits for them."""

from collections.abc import Sequence

from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.records import Promised, Reached, Record, SnapshotPiece, Truncated, Voted
from paxos_twisted.replica.writes import Writes

PROMISED = Promised(7)
SEEN = Reached(5)


class Disk:
    def __init__(self) -> None:
        self.written: list[tuple[int, list[Record]]] = []

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        self.written.append((write_no, list(records)))


def make(last_record: int = 0) -> tuple[Writes, Disk, list[str]]:
    disk, calls = Disk(), list[str]()
    return Writes(disk, last_record, lambda: calls.append("soon")), disk, calls  # type: ignore[arg-type]


def test_a_turn_is_one_write_and_the_nodes_own_records_stand_before_a_truncation() -> None:
    writes, disk, calls = make()
    writes.submit([], 0)
    assert disk.written == []
    writes.add(SEEN)
    assert calls == ["soon"]
    writes.submit([Truncated(Slot(3))], 1)
    assert disk.written == [(1, [SEEN, Truncated(Slot(3))])]


def test_the_engine_counts_only_its_own_writes() -> None:
    writes, _, _ = make()
    writes.add(SEEN)
    writes.submit([], 0)
    writes.submit([PROMISED], 1)
    assert not writes.on_persisted(1)
    assert writes.on_persisted(2)
    assert (writes.durable_no, writes.engine_no) == (2, 1)


def test_only_numbered_records_count_as_progress_and_only_when_they_are_durable() -> None:
    writes, _, _ = make(last_record=10)
    writes.add(SEEN, SnapshotPiece(Slot(3), 0, b"rows"))
    writes.submit([PROMISED], 1)
    assert writes.durable_record == 10
    writes.on_persisted(1)
    assert writes.durable_record == 12


def test_what_waits_for_a_write_is_done_once_after_it() -> None:
    writes, _, _ = make()
    done: list[str] = []
    writes.submit([PROMISED], 1)
    writes.add(SEEN)
    writes.once_durable(lambda: done.append("noted"))
    writes.submit([], 0)
    for number in (1, 2, 2):
        writes.on_persisted(number)
        for action in writes.due():
            action()
        assert done == (["noted"] if number == 2 else [])


def test_a_disk_is_behind_from_half_of_the_queue_until_it_has_caught_up() -> None:
    writes, _, _ = make()
    eighth = b"x" * (LIMITS.writes_queued_bytes // 8)
    for number in range(1, 5):
        assert not writes.is_behind()
        writes.submit([Voted(7, Slot(number), 1, eighth, Slot(0))], number)
    assert writes.is_behind()
    for number, is_behind in ((1, True), (2, True), (3, True), (4, False)):
        writes.on_persisted(number)
        assert writes.is_behind() is is_behind
