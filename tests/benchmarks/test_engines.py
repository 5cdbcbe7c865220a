"""Tests for the configuration and the wide-area latency model of the engine benchmark."""

from pathlib import Path

import pytest

from benchmarks.engines import SITES, VARIANTS, Variant, build_delay_rules, predict_latency_ms, round_trip_ms
from paxos_twisted.server.peers.faults import parse_rule
from paxos_twisted_lab.local.cluster import LocalCluster

THRIFTY, BROADCAST, MULTI_PAXOS = Variant("epaxos"), Variant("epaxos", thrifty=False), Variant("multipaxos")


@pytest.mark.parametrize("variant", VARIANTS, ids=str)
def test_cluster_configuration_is_valid(variant: Variant, tmp_path: Path) -> None:
    for name, extra_config in (("lan", variant.config), ("wan", variant.wan_config)):
        LocalCluster.create(tmp_path / name, engine=variant.engine, application="kv", extra_config=extra_config)


def test_round_trip_times_are_symmetric_and_even() -> None:
    for source in SITES:
        for target in SITES:
            assert round_trip_ms(source, target) == round_trip_ms(target, source)
            assert round_trip_ms(source, target) % 2 == 0
        assert round_trip_ms(source, source) == 0


def test_link_delay_is_half_the_round_trip() -> None:
    rules = [parse_rule(text) for text in build_delay_rules()]
    delays = {(rule.src, rule.dst): rule.delay_ms for rule in rules}
    assert len(delays) == 20
    assert delays[1, 3] == delays[3, 1] == 75


@pytest.mark.parametrize(
    ("site", "variant", "leader", "expected"),
    [
        pytest.param(0, THRIFTY, 0, 72, id="thrifty CA asks OR and VA, the nearest two"),
        pytest.param(0, BROADCAST, 0, 72, id="broadcasting CA waits for OR and VA, the nearest two"),
        pytest.param(3, MULTI_PAXOS, 3, 70, id="leader at OR waits for CA and VA"),
        pytest.param(2, MULTI_PAXOS, 3, 214, id="EU adds a round trip to the leader at OR"),
    ],
)
def test_predicted_latency(site: int, variant: Variant, leader: int, expected: float) -> None:
    assert predict_latency_ms(site, variant, leader) == expected


def test_broadcast_epaxos_beats_multipaxos_at_non_leader_sites() -> None:
    for leader in range(len(SITES)):
        for site in range(len(SITES)):
            if site != leader:
                assert predict_latency_ms(site, BROADCAST, 0) < predict_latency_ms(site, MULTI_PAXOS, leader)
