"""Tests of the rules by which a node judges who can vote, who can lead and who should be replaced."""

import pytest

from paxos_twisted.consensus.detectors.failure import FailureDetector
from paxos_twisted.consensus.link_monitor import LinkMonitor
from paxos_twisted.consensus.multipaxos.messages import HeartbeatReply
from paxos_twisted.consensus.settings import TICK_MS, Settings
from paxos_twisted.consensus.voters import NO_QUORUM_MS, REPLACEMENT_DELAY_MS_MIN, Health, VoterTracker

FAST = Health(write_ms=5, quorum_ms=5)
HUNG = Health(lag_ms=60_000, quorum_ms=5)
FULL = Health(is_eligible=False, quorum_ms=5)
SILENT = None


def judge(*reports: Health | None, duration_ms: int = 2000, round_trip_ms: int = 0) -> VoterTracker:
    """Return the judgment of node 1 after nodes 1, 2, ... have sent the same reports for `duration_ms`."""
    settings = Settings()
    detector = FailureDetector(1, range(1, len(reports) + 1), settings.delay_ms, settings.delta_ms)
    links = LinkMonitor(detector, settings.heartbeat_ms)
    voters = VoterTracker(detector, links, settings)
    local, *peers = reports
    assert local is not None
    for now_ms in range(0, duration_ms + 1, TICK_MS):
        links.now_ms = now_ms
        for peer, health in enumerate(peers, 2):
            if health is not SILENT:
                detector.on_reply(peer, now_ms)
                links.on_reply(peer, now_ms - round_trip_ms)
                voters.on_heartbeat(HeartbeatReply(peer, now_ms, adu=0, first=0, **health._asdict()))
        detector.check(now_ms)
        voters.on_tick(is_eligible=local.is_eligible, lag_ms=local.lag_ms, write_ms=local.write_ms)
    return voters


@pytest.mark.parametrize(
    ("reports", "expected"),
    [
        pytest.param((FAST, FAST, FAST), {1, 2, 3}, id="healthy"),
        pytest.param((FAST, FULL, SILENT), {1}, id="full and silent"),
        pytest.param((HUNG, FAST, FAST), {2, 3}, id="local disk hung"),
        pytest.param((FAST, FAST, Health(lag_ms=900)), {1, 2, 3}, id="below the threshold"),
        pytest.param((FAST, FAST, Health(write_ms=60_000)), {1, 2, 3}, id="recovered from a stall"),
        pytest.param((Health(lag_ms=2000), *[Health(write_ms=2000)] * 2), {1, 2, 3}, id="equally slow, two idle"),
        pytest.param((FAST, Health(lag_ms=2000), Health(lag_ms=9000)), {1, 2}, id="slow node needed for a quorum"),
        pytest.param((Health(lag_ms=2000), *[Health(quorum_ms=2000)] * 2), {1, 2, 3}, id="fast peers not connected"),
        pytest.param((HUNG, FAST, SILENT), {2}, id="only the peer sees a fast quorum"),
    ],
)
def test_who_can_vote(reports: tuple[Health | None, ...], expected: set[int]) -> None:
    assert set(filter(judge(*reports).can_vote, (1, 2, 3))) == expected


@pytest.mark.parametrize(
    ("reports", "expected"),
    [
        pytest.param((FAST, FAST, FAST), set(), id="healthy"),
        pytest.param((FAST, FAST, HUNG), {3}, id="hung peer"),
        pytest.param((FULL, FAST, FAST), {1}, id="full disk"),
        pytest.param((FULL, FULL, FULL), set(), id="all full"),
        pytest.param((FULL, FAST._replace(quorum_ms=NO_QUORUM_MS), FULL), set(), id="no successor has a quorum"),
        pytest.param((FAST, FAST, FAST._replace(quorum_ms=NO_QUORUM_MS)), {3}, id="peer without a quorum"),
        pytest.param((FAST, FAST, HUNG, SILENT, SILENT), {1, 3, 4, 5}, id="local quorum needs a hung disk"),
        pytest.param((FULL, Health(), Health()), {1}, id="peers that have not reported can succeed"),
        pytest.param((FULL, Health(), Health(is_eligible=False)), set(), id="no report and no quorum"),
    ],
)
def test_who_should_be_replaced(reports: tuple[Health | None, ...], expected: set[int]) -> None:
    assert set(filter(judge(*reports).should_replace, range(1, len(reports) + 1))) == expected


def test_replacement_waits_for_the_reports_to_settle() -> None:
    assert not judge(FULL, FAST, FAST, duration_ms=REPLACEMENT_DELAY_MS_MIN - TICK_MS).should_replace(1)
    assert judge(FULL, FAST, FAST, duration_ms=REPLACEMENT_DELAY_MS_MIN).should_replace(1)


def test_peer_that_has_not_reported_is_no_successor() -> None:
    voters = judge(FULL, SILENT, SILENT, duration_ms=600)
    assert voters.can_vote(2)
    assert not voters.should_replace(1)


@pytest.mark.parametrize(("round_trip_ms", "can_vote"), [(0, False), (600, True)])
def test_reports_from_distant_peers_are_allowed_to_be_old(round_trip_ms: int, can_vote: bool) -> None:
    assert judge(Health(lag_ms=1500), FAST, FAST, round_trip_ms=round_trip_ms).can_vote(1) == can_vote


@pytest.mark.parametrize(
    ("health", "problem"),
    [
        (FAST, ""),
        (SILENT, "node 3 does not answer the heartbeats of node 1"),
        (FULL, "node 3 does not vote at the moment, for example because its disk is full"),
        (HUNG, "the disk of node 3 has completed no write for 60000 ms"),
        (FAST._replace(quorum_ms=NO_QUORUM_MS), "node 3 does not reach a quorum of nodes that can vote"),
    ],
)
def test_problem_is_described(health: Health | None, problem: str) -> None:
    assert judge(FAST, FAST, health).describe_problem(3) == problem


def test_loading_node_can_vote_but_not_lead() -> None:
    voters = judge(FAST, SILENT, FAST._replace(is_loading=True))
    assert (voters.can_vote(3), voters.can_lead(3), voters.can_lead(1)) == (True, False, True)
    assert voters.describe_problem(3) == "node 3 is loading a snapshot"
