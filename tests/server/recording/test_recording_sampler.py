"""Tests for the downsampling of flight recorder data."""

from paxos_twisted.server.recording.recording_sampler import (
    ROWS_MAX,
    SLOW_CALL_NS,
    TAIL_ROWS,
    CallRow,
    sample_calls,
    sample_messages,
)

ROWS = [(time,) for time in range(1, 5001)]


def test_light_traffic_is_kept_in_full() -> None:
    assert sample_messages(ROWS[:100], 0, []) == (ROWS[:100], [])


def test_heavy_traffic_keeps_tail_and_rare_event_context() -> None:
    sampled, gaps = sample_messages(ROWS, 0, [2000, 2010])
    assert sampled == ROWS[1879:2129] + ROWS[-TAIL_ROWS:]
    assert gaps == [(0, 1880), (2129, 4941)]


def test_sample_size_is_bounded() -> None:
    sampled, gaps = sample_messages(ROWS, 0, range(5000))
    assert len(sampled) == ROWS_MAX
    assert gaps == [(ROWS_MAX - TAIL_ROWS, 4941)]


def test_request_and_reply_are_sampled_together() -> None:
    gap_end = 2 * SLOW_CALL_NS
    from_previous_sample: list[CallRow] = [(1, 7, 1, 10)]
    fast: list[CallRow] = [(2, 7, 2, None), (3, 7, 3, None), (4, 7, 3, 11)]
    slow: list[CallRow] = [(5, 8, 1, None), (5 + SLOW_CALL_NS, 8, 1, 12)]
    after_gap: list[CallRow] = [(gap_end + 1, 7, 4, None), (gap_end + 2, 7, 4, 13)]
    pending: list[CallRow] = [(gap_end + 3, 7, 5, None)]
    sampled = sample_calls(from_previous_sample + fast + slow + after_gap + pending, [(0, gap_end)])
    assert sampled == from_previous_sample + slow + after_gap + pending
