"""Tests for the round-trip time estimator and the EPaxos quorums that are chosen from it."""

from collections.abc import Mapping
from itertools import count
from random import Random

import pytest

from paxos_twisted.consensus.epaxos.quorum_selector import QuorumSelector
from paxos_twisted.consensus.rtt import PROBES_MAX, WINDOW_SAMPLES, RttEstimator
from tests.consensus.harness import make_voters

PEERS = (2, 3, 4, 5)
CALIFORNIA = {2: 72, 3: 150, 4: 22, 5: 112}
PROBE_IDS = count()


def probe(rtt: RttEstimator, rtts_ms: Mapping[int, float], times: int = WINDOW_SAMPLES) -> None:
    for _ in range(times):
        probe_id, sent_ms = next(PROBE_IDS), rtt.clock_ms
        rtt.on_probe(probe_id)
        for peer in sorted(rtts_ms, key=rtts_ms.__getitem__):
            rtt.clock_ms = sent_ms + rtts_ms[peer]
            rtt.on_reply(peer, probe_id)


@pytest.mark.parametrize(
    ("rtts_ms", "ranking"),
    [
        (CALIFORNIA, (4, 2, 5, 3)),
        ({2: 3, 3: 5, 4: 0.5, 5: 0.2}, (4, 5, 2, 3)),
        ({2: 103, 3: 102, 4: 101, 5: 100}, PEERS),
        ({2: 50, 4: 30, 5: 10}, (5, 3, 4, 2)),
    ],
)
def test_only_clearly_faster_peers_overtake(rtts_ms: dict[int, float], ranking: tuple[int, ...]) -> None:
    rtt = RttEstimator(PEERS)
    probe(rtt, rtts_ms)
    assert rtt.ranking == ranking
    assert {peer: rtt.estimate_ms(peer) for peer in rtts_ms} == pytest.approx(rtts_ms)


def test_jittery_lan_keeps_its_order() -> None:
    rtt, rng = RttEstimator(PEERS), Random(1)
    for _ in range(3000):
        probe(rtt, {peer: rng.expovariate(1) + 50 * (rng.random() < 0.05) for peer in PEERS}, 1)
    assert rtt.ranking_changes == 0


def test_ranking_follows_only_lasting_changes() -> None:
    rtt = RttEstimator((2, 3))
    for rtt_ms, times, ranking in ((5, 16, (2, 3)), (90, 13, (2, 3)), (90, 1, (3, 2)), (5, 50, (3, 2))):
        probe(rtt, {2: rtt_ms, 3: 5}, times)
        assert rtt.ranking == ranking
    assert rtt.ranking_changes == 1


def test_duplicate_and_unsolicited_replies_are_ignored() -> None:
    rtt = RttEstimator(PEERS)
    rtt.on_probe(7)
    for probe_id in (6, 7, 7, 7, 8):
        rtt.clock_ms += 10
        rtt.on_reply(2, probe_id)
    assert rtt.estimate_ms(2) == 20


def test_silent_and_unreachable_peers_are_not_measured() -> None:
    rtt = RttEstimator(PEERS)
    probe(rtt, CALIFORNIA)
    probe(rtt, {2: 72, 3: 150, 5: 112}, PROBES_MAX + 1)
    rtt.forget(2)
    assert rtt.measured_peers() == [5, 3]


@pytest.mark.parametrize(("is_measured", "quorum", "fallback"), [(True, (4, 2), (4, 5)), (False, (2, 3), (3, 4))])
def test_epaxos_selects_responsive_peers_in_order(
    is_measured: bool, quorum: tuple[int, ...], fallback: tuple[int, ...]
) -> None:
    rtt, members = RttEstimator(PEERS), (1, *PEERS)
    voters = make_voters(1, members)
    selector = QuorumSelector(members, 0, voters, set(PEERS), is_thrifty=True, rtt=rtt if is_measured else None)
    probe(rtt, CALIFORNIA)
    assert selector.select_fast_quorum(0) == selector.select_slow_quorum(0) == quorum
    selector.on_timeout(2, 0)
    assert selector.select_fast_quorum(0) == fallback
