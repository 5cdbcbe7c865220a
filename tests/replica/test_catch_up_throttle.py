"""What stays, and who waits, while a peer comes back."""

from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.state_transfer import (
    PIECES_AHEAD,
    PIECES_UNSAVED_MAX,
    RETRIES_MAX,
    RETRY_MS,
    Incoming,
    SnapshotData,
    SnapshotOffer,
)
from paxos_twisted.replica.catch_up_throttle import HELP_MS, Laggards

MIB = 1024 * 1024


def test_whatever_clients_write_a_peer_arrives_and_the_log_is_bounded() -> None:
    """Clients write as fast as they may, a peer takes 10 MB a second of a state of 400 MB, and of the log behind it."""
    laggards = Laggards(LIMITS)
    state, log, told, now_ms, pieces = 400 * MIB, LIMITS.log_kept_bytes // 2, 0, 0, 0
    longest, wait = log, 0
    waits = []
    while told < log:
        now_ms += 20
        if pieces * MIB // 5 < state:
            laggards.on_piece(pieces, MIB // 5, now_ms)
            pieces += 1
        else:
            told += MIB // 5
        laggards.on_tick(told, now_ms)
        assert laggards.need_log(log)
        if laggards.are_outrun(log):
            wait += 20
        else:
            waits.append(wait)
            wait = 0
            log += 2 * MIB
        longest = max(longest, log)
        assert now_ms < 10 * 60 * 1000
    assert longest <= 2 * LIMITS.log_kept_bytes + state + 4 * MIB
    assert max(waits) <= 400  # for its next MiB or two, never for the whole


def test_nobody_waits_for_a_peer_that_hardly_takes_anything() -> None:
    laggards = Laggards(LIMITS)
    log = 2 * LIMITS.log_kept_bytes
    for now_ms in range(0, 2 * HELP_MS, 100):
        laggards.on_piece(now_ms // 100, LIMITS.slowest_bytes // 50, now_ms)
        laggards.on_tick(0, now_ms)
    assert not laggards.are_outrun(log)
    assert not laggards.need_log(log)
    assert laggards.need_log(LIMITS.log_kept_bytes - 1)  # while there is room, it stays all the same


def test_who_starts_again_and_again_gets_no_more_room_for_it() -> None:
    laggards = Laggards(LIMITS)
    now_ms = 0
    for _ in range(5):
        for index in range(100):
            now_ms += 20
            laggards.on_piece(index, MIB, now_ms)
            laggards.on_tick(0, now_ms)
    assert not laggards.need_log(LIMITS.log_kept_bytes)


def test_a_peer_that_asks_for_nothing_more_is_forgotten() -> None:
    laggards = Laggards(LIMITS)
    laggards.on_piece(0, MIB, 0)
    laggards.on_tick(0, HELP_MS - 1)
    assert laggards.need_log(0)
    laggards.on_tick(0, HELP_MS)
    assert not laggards.need_log(0)


def piece(index: int, slot: int = 9) -> SnapshotData:
    return SnapshotData(NodeId(1), slot, index, b"%d" % index)


def test_a_few_pieces_are_asked_for_ahead_and_no_more_than_the_disk_takes() -> None:
    incoming = Incoming(SnapshotOffer(NodeId(1), 9, 1000, "digest"), 0)
    asked = list(incoming.next_pieces())
    assert asked == list(range(PIECES_AHEAD))
    for index in range(PIECES_UNSAVED_MAX):
        assert [one.index for one in incoming.on_data(piece(index), 0)] == [index]
        asked += incoming.next_pieces()
    assert asked == list(range(PIECES_UNSAVED_MAX))  # nothing is on disk
    incoming.on_saved(0)
    incoming.on_saved(0)
    assert list(incoming.next_pieces()) == [PIECES_UNSAVED_MAX, PIECES_UNSAVED_MAX + 1]


def test_pieces_that_overtake_others_wait_for_them_and_what_is_lost_is_asked_for_again() -> None:
    incoming = Incoming(SnapshotOffer(NodeId(1), 9, 4, "digest"), 0)
    assert list(incoming.next_pieces()) == [0, 1, 2, 3]
    assert incoming.on_data(piece(2), 10) == []
    assert incoming.on_data(piece(0, slot=8), 10) == []
    assert [one.data for one in incoming.on_data(piece(0), 10)] == [b"0"]
    assert not incoming.is_overdue(RETRY_MS)
    assert incoming.is_overdue(10 + RETRY_MS)
    assert list(incoming.next_pieces()) == [1, 2, 3]
    assert [one.data for one in incoming.on_data(piece(1), 600)] == [b"1", b"2"]
    assert [one.data for one in incoming.on_data(piece(3), 600)] == [b"3"]
    assert incoming.on_data(piece(3), 600) == []
    for _ in range(4):
        assert not incoming.is_complete
        incoming.on_saved(700)
    assert incoming.is_complete


def test_a_sender_that_says_nothing_is_given_up() -> None:
    incoming = Incoming(SnapshotOffer(NodeId(1), 9, 4, "digest"), 0)
    asked = 0
    for now_ms in range(0, 100 * RETRY_MS, RETRY_MS):
        incoming.next_pieces()
        asked += incoming.is_overdue(now_ms)
        if incoming.is_hopeless:
            break
    assert asked == RETRIES_MAX + 1
