"""Tests of snapshot downloads between the drivers of an in-memory cluster, with each step controlled by the test."""

from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from paxos_twisted.common.limits import CHUNK_READS_MAX, SNAPSHOT_FREE_BYTES_MIN, Limits
from paxos_twisted.common.types import NO_SLOT, StateStatus
from paxos_twisted.consensus.base.catch_up import CatchUpRequest
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.records import SnapshotChunkRecord, SnapshotCompleteRecord
from paxos_twisted.replica.catch_up.state_transfer import (
    RETRIES_MAX,
    RETRY_MS,
    ProgressReport,
    SnapshotData,
    SnapshotMessage,
    SnapshotOffer,
    SnapshotRequest,
    SnapshotUnavailable,
)
from tests.replica.test_driver import MEMBERS, make_command, make_run, start_cluster


class Transfer:
    """A leader with a snapshot, and an isolated follower that has missed all of its commands."""

    def __init__(self) -> None:
        self.cluster, self.source, self.source_host = start_cluster(Limits(chunk_bytes=20))
        node = next(member for member in MEMBERS if member != self.source.node)
        self.target, self.host = self.cluster.drivers[node], self.cluster.hosts[node]
        self.cluster.isolated.add(node)
        self.snapshot = self.take_snapshot(range(1, 21))
        self.offer = SnapshotOffer(
            self.source.node, self.snapshot.slot, self.snapshot.chunk_count, self.snapshot.digest
        )

    def take_snapshot(self, seqs: range) -> SnapshotCompleteRecord:
        for seq in seqs:
            self.source.on_requests(*make_run(seq, account=seq))
        self.cluster.settle()
        self.source.request_snapshot()
        self.cluster.run(200)
        return self.source.snapshots.latest

    def send(self, *messages: Any) -> None:
        """Deliver messages to the follower in one turn."""
        for message in messages:
            self.target.on_message(self.source.node, message)
        self.target.flush()

    def ask_source(self, *requests: Any) -> list[Any]:
        """Return the leader's replies to the given requests, or to the follower's pending ones."""
        sent = self.cluster.messages
        requests = requests or tuple(message for *_, message in sent if isinstance(message, SnapshotRequest))
        sent.clear()
        for request in requests:
            self.source.on_message(self.target.node, request)
        self.source.flush()
        return [message for _, dst, message in sent if dst == self.target.node]

    def sync(self) -> None:
        self.target.on_persisted(self.target.writes.last_write_no)
        self.target.flush()

    def run_until(self, step: str) -> None:
        """Download the snapshot until it is "offered", "received" or "committed". The last write is not durable."""
        self.send(self.offer)
        if step != "offered":
            self.send(*self.ask_source())
        if step == "committed":
            self.sync()

    def finish(self) -> None:
        self.send(*self.ask_source())
        self.sync()
        self.sync()

    def catch_up_from_log(self) -> None:
        self.send(*self.ask_source(CatchUpRequest(self.target.node, 0)))

    @property
    def is_committed(self) -> bool:
        return any(isinstance(record, SnapshotCompleteRecord) for record in self.host.records)


def test_state_derives_from_no_stored_snapshot_while_a_download_awaits_installation() -> None:
    """The disk is about to replace the old snapshot, so an epoch transition record must not refer to it."""
    transfer = Transfer()
    transfer.run_until("received")
    assert transfer.target.snapshots.base_slot == NO_SLOT
    transfer.sync()
    assert (transfer.is_committed, transfer.target.snapshots.base_slot) == (True, None)
    transfer.sync()
    assert transfer.target.snapshots.base_slot == transfer.target.state.applied == transfer.snapshot.slot


@pytest.mark.parametrize("step", ["offered", "received", "committed"])
def test_download_that_the_log_overtakes_is_not_installed(step: str) -> None:
    transfer = Transfer()
    transfer.source.on_requests(*make_run(21))
    transfer.cluster.settle()
    transfer.run_until(step)
    chunks = transfer.ask_source()
    transfer.catch_up_from_log()
    transfer.send(*chunks)
    transfer.finish()
    assert (transfer.target.state.applied, transfer.target.state.slots_from_snapshot) == (20, 0)
    assert transfer.is_committed == (step == "committed")
    assert not transfer.target.snapshots.receiver.is_active


@pytest.mark.parametrize("damage", ["chunk", "digest"])
def test_corrupt_download_is_discarded_and_repeated(damage: str) -> None:
    transfer = Transfer()
    transfer.send(replace(transfer.offer, digest="0") if damage == "digest" else transfer.offer)
    first, *rest = transfer.ask_source()
    transfer.send(replace(first, data=b"\xc1") if damage == "chunk" else first, *rest)
    transfer.finish()
    assert not transfer.is_committed
    transfer.run_until("offered")
    transfer.finish()
    assert transfer.target.state.applied == transfer.snapshot.slot


def test_download_is_abandoned_if_the_source_stops_replying() -> None:
    transfer = Transfer()
    transfer.run_until("offered")
    transfer.cluster.run(RETRY_MS * RETRIES_MAX)
    assert transfer.target.snapshots.receiver.is_active
    transfer.cluster.run(RETRY_MS + transfer.target.engine.settings.delay_ms)  # Retries wait for the suspicion.
    assert not transfer.target.snapshots.receiver.is_active


def test_download_frees_its_chunks_and_backs_off_on_low_space() -> None:
    transfer = Transfer()
    transfer.run_until("offered")
    transfer.host.free_bytes = SNAPSHOT_FREE_BYTES_MIN - 1
    transfer.finish()
    assert transfer.host.records[-1] == SnapshotChunkRecord(transfer.snapshot.slot + 1, 0, b"")
    transfer.send(transfer.offer)
    assert not transfer.target.snapshots.receiver.is_active


def test_failure_of_another_snapshot_does_not_end_a_download() -> None:
    transfer = Transfer()
    transfer.run_until("offered")
    transfer.send(SnapshotUnavailable(transfer.source.node, transfer.snapshot.slot - 1))
    transfer.finish()
    assert transfer.target.state.applied == transfer.snapshot.slot


def test_source_offers_the_snapshot_that_replaced_a_chunk_while_it_was_read() -> None:
    transfer, reads = Transfer(), []
    transfer.source_host.read_chunk = lambda slot, index, callback: reads.append(callback)
    transfer.ask_source(SnapshotRequest(transfer.target.node, transfer.snapshot.slot, 0))
    newer = transfer.take_snapshot(range(21, 22))
    reads.pop()(None)
    ((_, _, offer),) = transfer.cluster.messages
    assert (type(offer), offer.slot) == (SnapshotOffer, newer.slot)


def test_source_drops_chunk_requests_while_its_disk_is_busy() -> None:
    transfer, reads = Transfer(), []
    transfer.source_host.read_chunk = lambda slot, index, callback: reads.append(callback)
    request = SnapshotRequest(transfer.target.node, transfer.snapshot.slot, 0)
    for _ in range(CHUNK_READS_MAX + 2):
        transfer.ask_source(request)
    assert len(reads) == CHUNK_READS_MAX
    reads.pop()(b"chunk")
    transfer.ask_source(request)
    assert len(reads) == CHUNK_READS_MAX


def test_node_without_a_snapshot_ignores_chunk_requests() -> None:
    transfer = Transfer()
    transfer.send(SnapshotRequest(transfer.source.node, 5, 0))
    assert not [message for *_, message in transfer.cluster.messages if isinstance(message, SnapshotMessage)]


def test_local_snapshot_that_waits_for_a_backlog_yields_to_a_download() -> None:
    """Its first chunk would make the disk discard the downloaded ones."""
    transfer = Transfer()
    target = transfer.target
    target.state.apply(0, [None])
    target.apply_queue.add(DecidedRun(1, 1, make_command(1)[0]), None)
    target.request_snapshot()
    target.on_tick(transfer.cluster.now_ms)
    assert target.snapshots.writer.is_starting
    transfer.run_until("offered")
    transfer.finish()
    assert {record.slot for record in transfer.host.records if isinstance(record, SnapshotChunkRecord)} == {19}


def test_chunks_are_withheld_once_the_state_must_not_be_copied() -> None:
    transfer = Transfer()
    transfer.run_until("offered")
    source, request = transfer.source, SnapshotRequest(transfer.target.node, transfer.snapshot.slot, 0)
    assert [type(reply) for reply in transfer.ask_source(request)] == [SnapshotData]
    transfer.cluster.run(2000)
    report = ProgressReport(transfer.target.node, 0, source.divergence.slot, "another digest", "")
    source.divergence._has_matched.clear()  # The third node's agreement would settle the dispute.
    source.on_message(report.sender, report)
    assert source.access.status is StateStatus.DISPUTED
    assert transfer.ask_source(request) == []


def test_unreadable_snapshot_of_the_last_slot_is_served_from_memory() -> None:
    transfer = Transfer()
    transfer.source_host.is_snapshot_corrupt = True
    request = SnapshotRequest(transfer.target.node, transfer.snapshot.slot, 0)
    assert [type(reply) for reply in transfer.ask_source(request)] == [SnapshotUnavailable]
    transfer.cluster.run(500)
    begin_snapshot = transfer.source.state.begin_snapshot = Mock()
    transfer.source.snapshots.sender.rebuild_if_unreadable(transfer.source.state)
    assert not begin_snapshot.called, "it is serialized only once"
    transfer.run_until("offered")
    transfer.finish()
    assert transfer.target.state.applied == transfer.snapshot.slot


def test_newer_offer_of_the_source_replaces_its_download() -> None:
    transfer = Transfer()
    old_chunks = [record for record in transfer.source_host.records if isinstance(record, SnapshotChunkRecord)]
    newer = transfer.take_snapshot(range(21, 22))
    transfer.send(transfer.offer, *(SnapshotData(transfer.source.node, c.slot, c.index, c.data) for c in old_chunks))
    transfer.cluster.messages.clear()
    transfer.send(SnapshotOffer(transfer.source.node, newer.slot, newer.chunk_count, newer.digest))
    chunks = transfer.ask_source()
    transfer.sync()  # All chunks of the old download become durable.
    assert not transfer.is_committed
    transfer.send(*chunks)
    transfer.finish()
    assert transfer.target.state.applied == newer.slot


def test_chunk_without_a_download_is_ignored() -> None:
    transfer = Transfer()
    transfer.send(*transfer.ask_source(SnapshotRequest(transfer.target.node, transfer.snapshot.slot, 0)))
    assert not [record for record in transfer.host.records if isinstance(record, SnapshotChunkRecord)]


@pytest.mark.parametrize("cause", ["log applied", "download committed"])
def test_needless_offer_starts_no_download(cause: str) -> None:
    transfer = Transfer()
    if cause == "log applied":
        transfer.catch_up_from_log()
    else:
        transfer.run_until("committed")
    transfer.cluster.messages.clear()
    transfer.send(transfer.offer)
    assert not [message for *_, message in transfer.cluster.messages if isinstance(message, SnapshotRequest)]


def test_repeated_offer_does_not_restart_a_download() -> None:
    transfer = Transfer()
    transfer.run_until("received")
    transfer.send(transfer.offer)
    transfer.sync()
    assert transfer.is_committed
