"""Of a busy minute a node keeps what is rare, and a little of the rest."""

from paxos_twisted.server.recording_sampler import ROWS_LAST, ROWS_MAX, SLOW_NS, Noted, some_calls, some_messages

ROWS = [(time,) for time in range(1, 5001)]


def test_of_a_quiet_second_all_is_kept() -> None:
    assert some_messages(ROWS[:100], 0, []) == (ROWS[:100], [])


def test_of_a_busy_second_the_end_is_kept_and_what_is_near_a_turn_and_gaps_say_what_is_not() -> None:
    kept, gaps = some_messages(ROWS, 0, [2000, 2010])
    assert kept == ROWS[1879:2129] + ROWS[-ROWS_LAST:]
    assert gaps == [(0, 1880), (2129, 4941)]


def test_endless_elections_are_not_all_kept() -> None:
    kept, gaps = some_messages(ROWS, 0, range(5000))
    assert len(kept) == ROWS_MAX
    assert gaps == [(ROWS_MAX - ROWS_LAST, 4941)]


def test_a_call_goes_or_stays_with_its_answer() -> None:
    late = 2 * SLOW_NS
    of_before: list[Noted] = [(1, 7, 1, 10)]
    quick: list[Noted] = [(2, 7, 2, None), (3, 7, 3, None), (4, 7, 3, 11)]
    slow: list[Noted] = [(5, 8, 1, None), (5 + SLOW_NS, 8, 1, 12)]
    behind_the_gap: list[Noted] = [(late + 1, 7, 4, None), (late + 2, 7, 4, 13)]
    still_open: list[Noted] = [(late + 3, 7, 5, None)]
    kept = some_calls(of_before + quick + slow + behind_the_gap + still_open, [(0, late)])
    assert kept == of_before + slow + behind_the_gap + still_open
