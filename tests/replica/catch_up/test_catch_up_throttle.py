"""Tests for log retention, client throttling and snapshot download while a peer catches up."""

from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import NodeId
from paxos_twisted.replica.catch_up.catch_up_throttle import TRANSFER_WINDOW_MS, CatchUpThrottle
from paxos_twisted.replica.catch_up.state_transfer import (
    CHUNKS_IN_FLIGHT_MAX,
    CHUNKS_UNSAVED_MAX,
    RETRIES_MAX,
    RETRY_MS,
    SnapshotData,
    SnapshotDownload,
    SnapshotOffer,
)
from tests.consensus.harness import make_idle_links

MIB = 1024 * 1024


def test_peer_catches_up_under_load_with_bounded_log() -> None:
    """Clients write as fast as allowed while a peer fetches a 400 MB snapshot and then the log at 10 MB/s."""
    throttle = CatchUpThrottle(LIMITS)
    state_bytes, log_bytes, sent_bytes, now_ms, chunks_sent = 400 * MIB, LIMITS.log_retention_bytes // 2, 0, 0, 0
    max_log_bytes, stall_ms = log_bytes, 0
    stalls_ms = []
    while sent_bytes < log_bytes:
        now_ms += 20
        if chunks_sent * MIB // 5 < state_bytes:
            throttle.on_chunk_sent(chunks_sent, MIB // 5, now_ms)
            chunks_sent += 1
        else:
            sent_bytes += MIB // 5
        throttle.on_tick(sent_bytes, now_ms)
        assert throttle.should_retain_log(log_bytes)
        if throttle.should_throttle(log_bytes):
            stall_ms += 20
        else:
            stalls_ms.append(stall_ms)
            stall_ms = 0
            log_bytes += 2 * MIB
        max_log_bytes = max(max_log_bytes, log_bytes)
        assert now_ms < 10 * 60 * 1000
    assert max_log_bytes <= 2 * LIMITS.log_retention_bytes + state_bytes + 4 * MIB
    assert max(stalls_ms) <= 400  # Each stall lasts for a few MiB of the transfer, not all of it.


def test_slow_peer_does_not_throttle_clients() -> None:
    throttle = CatchUpThrottle(LIMITS)
    log_bytes = 2 * LIMITS.log_retention_bytes
    for now_ms in range(0, 2 * TRANSFER_WINDOW_MS, 100):
        throttle.on_chunk_sent(now_ms // 100, LIMITS.min_transfer_bytes // 50, now_ms)
        throttle.on_tick(0, now_ms)
    assert not throttle.should_throttle(log_bytes)
    assert not throttle.should_retain_log(log_bytes)
    assert throttle.should_retain_log(
        LIMITS.log_retention_bytes - 1
    )  # The log is still retained within the normal limit.


def test_restarted_download_does_not_count_as_progress() -> None:
    throttle = CatchUpThrottle(LIMITS)
    now_ms = 0
    for _ in range(5):
        for index in range(100):
            now_ms += 20
            throttle.on_chunk_sent(index, MIB, now_ms)
            throttle.on_tick(0, now_ms)
    assert not throttle.should_retain_log(LIMITS.log_retention_bytes)


def test_idle_peer_stops_log_retention() -> None:
    throttle = CatchUpThrottle(LIMITS)
    throttle.on_chunk_sent(0, MIB, 0)
    throttle.on_tick(0, TRANSFER_WINDOW_MS - 1)
    assert throttle.should_retain_log(0)
    throttle.on_tick(0, TRANSFER_WINDOW_MS)
    assert not throttle.should_retain_log(0)


def make_chunk(index: int, slot: int = 9) -> SnapshotData:
    return SnapshotData(NodeId(1), slot, index, b"%d" % index)


def test_chunk_requests_are_pipelined_up_to_disk_backlog() -> None:
    download = SnapshotDownload(SnapshotOffer(NodeId(1), 9, 1000, "digest"), 0)
    requested = list(download.next_chunks())
    assert requested == list(range(CHUNKS_IN_FLIGHT_MAX))
    for index in range(CHUNKS_UNSAVED_MAX):
        assert [chunk.index for chunk in download.on_data(make_chunk(index), 0)] == [index]
        requested += download.next_chunks()
    assert requested == list(range(CHUNKS_UNSAVED_MAX))  # No chunk is durable yet.
    download.on_saved(0)
    download.on_saved(0)
    assert list(download.next_chunks()) == [CHUNKS_UNSAVED_MAX, CHUNKS_UNSAVED_MAX + 1]


def test_reordered_chunks_are_buffered_and_lost_chunks_retried() -> None:
    download = SnapshotDownload(SnapshotOffer(NodeId(1), 9, 4, "digest"), 0)
    assert list(download.next_chunks()) == [0, 1, 2, 3]
    assert download.on_data(make_chunk(2), 10) == []
    assert download.on_data(make_chunk(0, slot=8), 10) == []
    assert [chunk.data for chunk in download.on_data(make_chunk(0), 10)] == [b"0"]
    assert not download.poll_retry(RETRY_MS, make_idle_links())
    assert download.poll_retry(10 + RETRY_MS, make_idle_links())
    assert list(download.next_chunks()) == [1, 2, 3]
    assert [chunk.data for chunk in download.on_data(make_chunk(1), 600)] == [b"1", b"2"]
    assert [chunk.data for chunk in download.on_data(make_chunk(3), 600)] == [b"3"]
    assert download.on_data(make_chunk(3), 600) == []
    for _ in range(4):
        assert not download.is_complete
        download.on_saved(700)
    assert download.is_complete


def test_download_from_unresponsive_sender_is_abandoned() -> None:
    download = SnapshotDownload(SnapshotOffer(NodeId(1), 9, 4, "digest"), 0)
    retries = 0
    for now_ms in range(0, 100 * RETRY_MS, RETRY_MS):
        download.next_chunks()
        retries += download.poll_retry(now_ms, make_idle_links())
        if download.retries_exhausted:
            break
    assert retries == RETRIES_MAX + 1
