"""Tests for splitting client outages into failover phases."""

from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.checker.failover.breakdown import (
    BEFORE_FAULT,
    CLIENT_TIMEOUT,
    DETECT,
    DETECTOR_TIMER,
    DOWN,
    ELECT,
    FILL,
    FIRST_COMMIT,
    PHASE1,
    PHASES,
    RECONNECT,
    NoFailoverError,
    split_outage,
)
from paxos_twisted.checker.failover.model import NO_LEADER, ClientOutage, Event, Fault, OutageContext, Step

NS_PER_MS = 1_000_000
ADDRESSES = {"a:1": 1, "a:2": 2, "a:3": 3}


def ns(ms: float) -> int:
    return round(ms * NS_PER_MS)


def event(ms: float, node: int, name: str, peer: int | None = None, **fields: Any) -> Event:
    return Event(ns(ms), node, name, peer, fields.get("rnd"), fields.get("cause", ""))


def election_events(start: float, winner: int = 2) -> list[Event]:
    """Return the events of an election with 3 ms of pre-vote, 10 ms of phase 1 and 5 ms of gap filling."""
    return [
        event(start, winner, "campaign"),
        event(start + 3, winner, "phase1", rnd=2002),
        event(start + 13, winner, "promised", rnd=2002),
        event(start + 13, winner, "leader", winner, rnd=2002, cause="round"),
        event(start + 18, winner, "filled", rnd=2002),
    ]


INITIAL_EVENTS = [event(-5000, node, "leader", 3, rnd=1003, cause="round") for node in (1, 2, 3)]
"""Events that establish node 3 as the leader before the fault."""

KILLED_LEADER_EVENTS = [
    *INITIAL_EVENTS,
    event(11, 1, "link_lost", 3),
    event(12, 2, "link_lost", 3),
    event(14, 2, "link_refused", 3),
    event(14, 2, "leader", NO_LEADER, cause="suspect"),
    *election_events(14),
]
UNRESPONSIVE_LEADER_EVENTS = [
    *INITIAL_EVENTS,
    event(800, 1, "leader", NO_LEADER, cause="suspect"),
    event(805, 2, "leader", NO_LEADER, cause="suspect"),
    *election_events(805),
]


def make_context(
    events: list[Event], end: float, sent: float, *steps: Step, start: float = 0, fault: Fault | None = None
) -> OutageContext:
    outage = ClientOutage("1", ns(start), ns(end), ns(sent), steps)
    return OutageContext(outage, tuple(events), fault or Fault(ns(1), ns(1.5), frozenset({3})), 0, ADDRESSES)


def step(ms: float, action: str, address: str = "", cause: str = "") -> Step:
    return Step(ns(ms), action, address, cause)


RECONNECT_STEPS = (step(2, "left", "a:3", "closed"), step(2, "dial", "a:2"), step(4, "welcome", "a:2"))


def test_killed_leader_is_detected_without_timeouts() -> None:
    breakdown = split_outage(make_context(KILLED_LEADER_EVENTS, 36, 4, *RECONNECT_STEPS))
    assert breakdown.phases_ms == {
        BEFORE_FAULT: 1, DOWN: 0,
        DETECT: 13, ELECT: 3, PHASE1: 10, FILL: 5, CLIENT_TIMEOUT: 0, RECONNECT: 0, FIRST_COMMIT: 4,
    }  # fmt: skip
    assert (breakdown.old_leader, breakdown.new_leader, breakdown.rnd, breakdown.attempts) == (3, 2, 2002, 1)
    assert breakdown.timer_share == 0


def test_unresponsive_leader_incurs_detector_and_client_timeouts() -> None:
    steps = (
        step(1000, "left", "a:3", "timeout_read"),
        step(1000, "dial", "a:1"),
        step(1002, "welcome", "a:1"),
        step(1003, "left", "a:1", "redirect"),
        step(1003, "dial", "a:2"),
        step(1005, "welcome", "a:2"),
    )
    breakdown = split_outage(make_context(UNRESPONSIVE_LEADER_EVENTS, 1010, 1005, *steps))
    assert breakdown.phases_ms == {
        BEFORE_FAULT: 1, DOWN: 0,
        DETECT: 799, ELECT: 8, PHASE1: 10, FILL: 5, CLIENT_TIMEOUT: 177, RECONNECT: 5, FIRST_COMMIT: 5,
    }  # fmt: skip
    assert breakdown.timers_ms == {DETECTOR_TIMER: 799 + 5, "client read timeout": 177}
    assert [segment.text for segment in breakdown.segments if segment.phase == RECONNECT] == [
        "the client connects to node 1",
        "the client is redirected by node 1",
        "the client connects to node 2",
    ]


def test_client_activity_during_election_is_not_counted() -> None:
    """The client backs off and retries, but reaches the new leader before it is ready."""
    steps = (
        *RECONNECT_STEPS,
        step(5, "left", "a:2", "no_leader"),
        step(5, "pause"),
        step(20, "resume"),
        step(20, "use", "a:2"),
    )
    breakdown = split_outage(make_context(KILLED_LEADER_EVENTS, 36, 20, *steps))
    assert breakdown.phases_ms[CLIENT_TIMEOUT] == breakdown.phases_ms[RECONNECT] == 0


def test_client_backoff_after_election_counts_as_timer() -> None:
    steps = (
        *RECONNECT_STEPS,
        step(5, "left", "a:2", "no_leader"),
        step(5, "pause"),
        step(50, "resume"),
        step(51, "use", "a:2"),
    )
    breakdown = split_outage(make_context(KILLED_LEADER_EVENTS, 55, 51, *steps))
    assert breakdown.phases_ms[CLIENT_TIMEOUT] == 50 - 32
    assert breakdown.timers_ms == {"client backoff": 18}


def test_election_backoff_counts_as_timer() -> None:
    events = [*KILLED_LEADER_EVENTS[:7], event(14, 1, "leader", NO_LEADER, cause="suspect"), *election_events(55)]
    breakdown = split_outage(make_context(events, 80, 4, *RECONNECT_STEPS))
    assert breakdown.timers_ms == {"election backoff": 41}


def test_failed_campaign_counts_toward_election() -> None:
    failed_campaign = [
        event(15, 1, "campaign"),
        event(17, 1, "phase1", rnd=2001),
        event(25, 1, "phase1_failed", rnd=2001),
    ]
    breakdown = split_outage(
        make_context([*KILLED_LEADER_EVENTS[:7], *failed_campaign, *election_events(40)], 70, 4, *RECONNECT_STEPS)
    )
    assert breakdown.attempts == 2
    assert breakdown.phases_ms[ELECT] == 43 - 14


def test_leader_that_loses_its_quorum_waits_for_its_failure_detector() -> None:
    step_down = [event(800, 3, "stepped_down", cause="quorum"), event(801, 2, "leader", NO_LEADER, cause="handover")]
    breakdown = split_outage(make_context([*INITIAL_EVENTS, *step_down, *election_events(801)], 830, 825))
    assert breakdown.timers_ms == {DETECTOR_TIMER: 800}


def test_leadership_transfer_involves_no_timer() -> None:
    events = [*INITIAL_EVENTS, event(3, 2, "leader", NO_LEADER, cause="handover"), *election_events(3)]
    breakdown = split_outage(make_context(events, 30, 4, *RECONNECT_STEPS))
    assert breakdown.phases_ms[DETECT] == 2
    assert breakdown.timer_share == 0


def test_monarchical_election_has_no_pre_vote() -> None:
    events = [*INITIAL_EVENTS, event(800, 2, "leader", NO_LEADER, cause="suspect"), *election_events(797)[1:]]
    breakdown = split_outage(make_context(events, 820, 4, *RECONNECT_STEPS))
    assert breakdown.phases_ms[DETECT] == 799
    assert breakdown.phases_ms[ELECT] == 0


def test_node_downtime_is_reported_separately() -> None:
    events = [*INITIAL_EVENTS, event(2000, 2, "started"), *election_events(2100)]
    breakdown = split_outage(make_context(events, 2130, 2125))
    assert breakdown.phases_ms[DOWN] == 1999


@pytest.mark.parametrize(
    ("events", "message"),
    [
        pytest.param(INITIAL_EVENTS, "did not change", id="no election"),
        pytest.param([], "no events were collected", id="no events"),
        pytest.param([*INITIAL_EVENTS, *election_events(500)], "did not change", id="election after the outage"),
    ],
)
def test_outage_without_leader_change_raises(events: list[Event], message: str) -> None:
    with pytest.raises(NoFailoverError, match=message):
        split_outage(make_context(events, 30, 4))


def test_outage_that_ends_before_fault_raises() -> None:
    with pytest.raises(NoFailoverError, match="before the fault"):
        split_outage(make_context(KILLED_LEADER_EVENTS, 30, 4, fault=Fault(ns(40), ns(41))))


@pytest.mark.parametrize(
    ("start_ms", "done_ms", "expected"),
    [
        pytest.param(2, 3, 2, id="fast injection"),
        pytest.param(-100, 3, 0, id="slow injection uses the outage start"),
        pytest.param(-100, 60, 0, id="injection spans the outage"),
        pytest.param(5, 60, 5, id="not before the injection starts"),
        pytest.param(13, 60, 13, id="earlier link losses are ignored"),
    ],
)
def test_fault_time_estimate(start_ms: float, done_ms: float, expected: float) -> None:
    breakdown = split_outage(
        make_context(
            KILLED_LEADER_EVENTS, 36, 4, *RECONNECT_STEPS, fault=Fault(ns(start_ms), ns(done_ms), frozenset({3}))
        )
    )
    assert breakdown.fault_ms == expected


def test_clock_skew_produces_no_negative_segments() -> None:
    """Skew makes node 2's campaign appear to start before the fault."""
    shifted = [
        Event(item.time_ns - ns(20), item.node, item.event, item.peer, item.rnd, item.cause)
        for item in KILLED_LEADER_EVENTS
    ]
    context = make_context(shifted, 36, 4, *RECONNECT_STEPS)
    breakdown = split_outage(OutageContext(context.outage, context.events, context.fault, ns(25), ADDRESSES))
    assert breakdown.uncertainty_ms == 25
    assert all(segment.duration_ms > 0 for segment in breakdown.segments)
    assert any("clocks" in note for note in breakdown.notes)


times = st.integers(-50, 1200).map(float)
names = st.sampled_from(
    ["link_lost", "link_refused", "campaign", "phase1", "promised", "filled", "started", "phase1_failed", "leader"]
)
event_lists = st.lists(st.builds(event, times, st.integers(1, 3), names, st.integers(1, 3)))
step_lists = st.lists(
    st.builds(
        step,
        times,
        st.sampled_from(["dial", "welcome", "use", "left", "pause", "resume"]),
        st.sampled_from(["a:1", "a:2", ""]),
        st.sampled_from(["", "redirect", "timeout_read", "timeout_dial", "closed", "no_leader"]),
    )
)


@given(event_lists, step_lists, times, times, st.floats(1, 1200), st.floats(-50, 1200))
def test_segments_are_contiguous_and_cover_outage(
    events: list[Event], steps: list[Step], start_ms: float, done_ms: float, end: float, sent: float
) -> None:
    sorted_steps = sorted(steps, key=lambda item: item.time_ns)
    sorted_events = sorted([*events, *election_events(100)], key=lambda item: item.time_ns)
    try:
        breakdown = split_outage(
            make_context(
                sorted_events,
                end,
                sent,
                *sorted_steps,
                fault=Fault(ns(start_ms), ns(start_ms + abs(done_ms)), frozenset({3})),
            )
        )
    except NoFailoverError:
        return
    assert breakdown.segments[0].start_ms == 0
    assert breakdown.segments[-1].stop_ms == breakdown.gap_ms
    assert all(before.stop_ms == after.start_ms for before, after in pairwise(breakdown.segments))
    assert all(segment.duration_ms > 0 for segment in breakdown.segments)
    assert sum(breakdown.phases_ms.values()) == pytest.approx(breakdown.gap_ms)
    assert set(breakdown.phases_ms) == set(PHASES)
    assert 0 <= breakdown.timer_share <= 1 + 1e-9


def test_view_change_maps_to_failover_phases() -> None:
    events = [
        *INITIAL_EVENTS[:2],
        event(14, 2, "link_lost", 3),
        event(16, 2, "link_refused", 3),
        event(16, 2, "leader", NO_LEADER, cause="suspect"),
        event(17, 2, "view_asked", rnd=7),
        event(30, 2, "view", 2, rnd=7),
        event(30, 2, "leader", 2, rnd=7, cause="view"),
        event(33, 2, "filled", rnd=7),
    ]
    breakdown = split_outage(make_context(events, 36, 4, *RECONNECT_STEPS))
    assert [breakdown.phases_ms[phase] for phase in (DETECT, ELECT, PHASE1, FILL, FIRST_COMMIT)] == [15, 1, 13, 3, 3]


def test_leaderless_failover_has_no_election() -> None:
    events = [event(2, 1, "link_lost", 3), event(3, 2, "suspected", 3, cause="link")]
    breakdown = split_outage(make_context(events, 40, 4, *RECONNECT_STEPS))
    assert breakdown.phases_ms[RECONNECT] == 3
    assert breakdown.phases_ms[FIRST_COMMIT] == 36
    assert breakdown.new_leader == 2
    assert split_outage(make_context(events, 40, 4)).phases_ms[FILL] == 39, (
        "a client of a healthy replica waits for conflicting commands"
    )


def test_leaderless_downtime_is_reported_separately() -> None:
    events = [event(2000, 2, "started"), event(2100, 2, "link_up", 3)]
    steps = [step(5, "left", "a:3", "closed"), *(step(ms, "pause") for ms in range(6, 2200, 100))]
    breakdown = split_outage(
        make_context(events, 2300, 2250, *steps, step(2210, "dial", "a:2"), step(2240, "welcome", "a:2"))
    )
    assert [segment.text for segment in breakdown.segments][1] == "node 2 is not running"
    assert breakdown.phases_ms[DOWN] == 1999
