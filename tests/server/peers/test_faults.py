"""Tests for fault rule parsing and deterministic fault injection."""

import random
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.common.types import NodeId
from paxos_twisted.server.peers.faults import (
    DROPPED,
    IMMEDIATE,
    FaultError,
    FaultLayer,
    FaultRule,
    check_rules,
    format_rule,
    parse_fault_request,
    parse_rule,
)
from tests.server.helpers import NODE_1, NODE_2, NODE_3, accept, heartbeat, learn

KINDS = ("Accept", "Learn", "HeartbeatRequest")
MEMBERS = (NODE_1, NODE_2, NODE_3)


def make_fault_layer(*rules: str, seed: int = 1, now_ms: int = 0) -> FaultLayer:
    return FaultLayer([parse_rule(rule) for rule in rules], random.Random(seed), now_ms)


def simulate_deliveries(faults: FaultLayer, count: int, interval_ms: int = 1) -> list[tuple[int, int]]:
    """Send messages from node 1 to node 2, and return (arrival time, index) pairs in delivery order."""
    deliveries = []
    for index in range(count):
        now = index * interval_ms
        deliveries += [(now + delay, index) for delay in faults.plan(NODE_1, NODE_2, heartbeat(), now)]
    return sorted(deliveries)


@pytest.mark.parametrize(
    ("text", "rule"),
    [
        pytest.param("1->2 loss=0.2", FaultRule(src=NODE_1, dst=NODE_2, loss=0.2), id="loss in one direction"),
        pytest.param(
            "1<->2 partition", FaultRule(src=NODE_1, dst=NODE_2, both=True, partition=True), id="two-way partition"
        ),
        pytest.param("*->* delay=20ms jitter=5ms", FaultRule(delay_ms=20, jitter_ms=5), id="wildcard delay"),
        pytest.param(" 3 -> *   duplicate=1 ", FaultRule(src=NODE_3, duplicate=1.0), id="extra whitespace"),
        pytest.param(
            "3->1 kinds=Learn,Accept pause=2s",
            FaultRule(src=NODE_3, dst=NODE_1, kinds=("Learn", "Accept"), pause_ms=2000),
            id="pause with type filter",
        ),
        pytest.param(
            "*<->2 reorder=0.5 reorder_by=80ms duplicate=0.1 duplicate_by=9ms",
            FaultRule(dst=NODE_2, both=True, reorder=0.5, reorder_ms=80, duplicate=0.1, duplicate_ms=9),
            id="reordering and duplication",
        ),
    ],
)
def test_rule_is_parsed_and_formatted(text: str, rule: FaultRule) -> None:
    assert parse_rule(text) == rule
    assert parse_rule(format_rule(rule)) == rule


selectors = st.sampled_from([NODE_1, NODE_2, NODE_3, "*"])
probabilities = st.floats(0, 1).map(lambda value: round(value, 3))
durations = st.integers(0, 3_600_000)
rules = st.builds(
    FaultRule,
    src=selectors, dst=selectors, both=st.booleans(), kinds=st.lists(st.sampled_from(KINDS), unique=True).map(tuple),
    loss=probabilities, partition=st.booleans(), delay_ms=durations, jitter_ms=durations, duplicate=probabilities,
    duplicate_ms=durations, reorder=probabilities, reorder_ms=durations, pause_ms=durations,
).filter(lambda rule: not rule.is_noop())  # fmt: skip


@given(rules)
def test_rule_round_trips_through_text_and_json(rule: FaultRule) -> None:
    assert parse_rule(format_rule(rule)) == rule
    assert msgspec.json.decode(msgspec.json.encode(rule), type=FaultRule) == rule


@pytest.mark.parametrize(
    ("body", "text"),
    [
        pytest.param({"rules": ["1->2"]}, "is malformed", id="a rule without a fault"),
        pytest.param({"rules": ["1=>2 loss=1"]}, "is malformed", id="a wrong arrow"),
        pytest.param({"rules": ["1->2 lose=1"]}, "rule 1->2: unknown option", id="unknown option"),
        pytest.param({"rules": ["1->2 loss=2"]}, "loss needs a probability", id="a probability above 1"),
        pytest.param({"rules": ["1->2 loss=nan"]}, "needs a probability", id="NaN probability"),
        pytest.param({"rules": ["1->2 delay=20"]}, "delay needs a duration with a unit", id="missing unit"),
        pytest.param({"rules": ["1->2 delay=9999s"]}, "Expected `int` <= 3600000", id="excessive duration"),
        pytest.param({"rules": ["1->4 loss=1"]}, "unknown node 4; nodes are 1, 2, 3", id="an unknown node"),
        pytest.param({"rules": ["2->2 loss=1"]}, "must differ", id="same node"),
        pytest.param({"rules": ["1->2 loss=0"]}, "has no effect", id="no effect"),
        pytest.param({"rules": ["1->2 kinds=Nack loss=1"]}, "unknown message type", id="an unknown kind"),
        pytest.param({"rules": [{"src": 1, "los": 1}]}, "unknown field - at `$.rules[0]`", id="an unknown field"),
        pytest.param({"rules": [{"loss": 1.5}]}, "at `$.rules[0].loss`", id="a JSON probability above 1"),
        pytest.param({"rule": []}, "unknown field", id="an unknown key"),
        pytest.param({"seed": -1}, "at `$.seed`", id="a negative seed"),
        pytest.param({"rules": ["*->* loss=0.1"] * 101}, "at `$.rules`", id="too many rules"),
    ],
)
def test_invalid_request_is_rejected_with_message(body: dict[str, Any], text: str) -> None:
    with pytest.raises(FaultError) as exc_info:
        parse_fault_request(body, MEMBERS, KINDS)
    assert text in str(exc_info.value)


def test_request_accepts_text_and_object_rules() -> None:
    body = {"seed": 7, "rules": ["1->2 loss=0.5", {"src": 2, "partition": True}]}
    assert parse_fault_request(body, MEMBERS, KINDS) == (
        7,
        (FaultRule(src=NODE_1, dst=NODE_2, loss=0.5), FaultRule(src=NODE_2, partition=True)),
    )


def test_empty_request_has_no_rules() -> None:
    assert parse_fault_request({}, MEMBERS, KINDS) == (0, ())


@pytest.mark.parametrize(
    ("rule", "src", "dst", "plan"),
    [
        pytest.param("1->2 partition", NODE_1, NODE_2, DROPPED, id="one-way partition"),
        pytest.param("1->2 partition", NODE_2, NODE_1, IMMEDIATE, id="one-way partition, reverse direction"),
        pytest.param("1<->2 partition", NODE_2, NODE_1, DROPPED, id="two-way partition"),
        pytest.param("1<->* partition", NODE_3, NODE_1, DROPPED, id="isolated node"),
        pytest.param("1<->* partition", NODE_3, NODE_2, IMMEDIATE, id="unaffected pair"),
        pytest.param("*->* loss=1", NODE_1, NODE_2, DROPPED, id="total loss"),
        pytest.param("1->2 delay=20ms", NODE_1, NODE_2, (20,), id="delay"),
        pytest.param("1->2 delay=20ms", NODE_2, NODE_1, IMMEDIATE, id="delay, reverse direction"),
        pytest.param("1->2 duplicate=1", NODE_1, NODE_2, (0, 0), id="duplication"),
        pytest.param("1->2 reorder=1 reorder_by=80ms", NODE_1, NODE_2, (80,), id="reordering"),
        pytest.param("1->2 pause=300ms", NODE_1, NODE_2, (300,), id="pause"),
        pytest.param("1->2 kinds=Accept loss=1", NODE_1, NODE_2, IMMEDIATE, id="type filter does not match"),
        pytest.param("1->2 kinds=HeartbeatRequest loss=1", NODE_1, NODE_2, DROPPED, id="type filter matches"),
    ],
)
def test_delivery_plan(rule: str, src: NodeId, dst: NodeId, plan: tuple[int, ...]) -> None:
    assert make_fault_layer(rule).plan(src, dst, heartbeat(), 0) == plan


def test_pause_expires() -> None:
    faults = make_fault_layer("*->* pause=300ms", now_ms=1000)
    assert faults.plan(NODE_1, NODE_2, heartbeat(), 1100) == (200,)
    assert faults.plan(NODE_1, NODE_2, heartbeat(), 1400) == IMMEDIATE


def test_paused_type_is_overtaken_only_by_other_types() -> None:
    faults = make_fault_layer("*->* kinds=Accept pause=300ms")
    assert faults.plan(NODE_1, NODE_2, accept(), 0) == (300,)
    assert faults.plan(NODE_1, NODE_2, learn(), 10) == IMMEDIATE
    assert faults.plan(NODE_1, NODE_2, accept(), 299) == (1,)


def test_rules_are_cumulative() -> None:
    assert make_fault_layer("1->2 delay=20ms", "*->* delay=5ms").plan(NODE_1, NODE_2, heartbeat(), 0) == (25,)
    assert make_fault_layer("1->2 delay=20ms", "*->* loss=1").plan(NODE_1, NODE_2, heartbeat(), 0) == DROPPED


@given(st.integers(0, 2**32), st.integers(0, 100), st.integers(0, 100))
def test_delay_and_jitter_preserve_order(seed: int, delay: int, jitter: int) -> None:
    faults = make_fault_layer(f"*->* delay={delay}ms jitter={jitter}ms loss=0.1", seed=seed)
    deliveries = simulate_deliveries(faults, 50)
    assert [index for _, index in deliveries] == sorted(index for _, index in deliveries)
    assert all(delay <= arrival - index for arrival, index in deliveries)


def test_reordered_messages_are_overtaken() -> None:
    deliveries = [index for _, index in simulate_deliveries(make_fault_layer("*->* reorder=0.2 reorder_by=10ms"), 200)]
    assert sorted(deliveries) == list(range(200))
    assert deliveries != sorted(deliveries)


def test_loss_and_duplication_match_probabilities() -> None:
    lossy, duplicating = make_fault_layer("*->* loss=0.2"), make_fault_layer("*->* duplicate=0.2")
    simulate_deliveries(lossy, 10_000)
    simulate_deliveries(duplicating, 10_000)
    assert 1800 < lossy.dropped < 2200
    assert 1800 < duplicating.duplicated < 2200


@given(st.lists(rules, max_size=5), st.integers(0, 2**64), st.lists(st.tuples(st.integers(0, 5), st.integers(0, 50))))
def test_same_seed_gives_same_plans(rule_list: list[FaultRule], seed: int, sends: list[tuple[int, int]]) -> None:
    links = [(src, dst) for src in MEMBERS for dst in MEMBERS if src != dst]

    def run() -> list[tuple[int, ...]]:
        faults, now, plans = FaultLayer(rule_list, random.Random(seed), 0), 0, []
        for link, wait in sends:
            now += wait
            plans.append(faults.plan(*links[link], accept() if wait % 2 else learn(), now))
        return plans

    first = run()
    assert first == run()
    assert all(delay >= 0 for plan in first for delay in plan)


def test_unmatched_message_consumes_no_randomness() -> None:
    rng = random.Random(5)
    faults = FaultLayer([parse_rule("1->2 loss=0.5")], rng, 0)
    before = rng.getstate()
    assert faults.plan(NODE_2, NODE_3, heartbeat(), 0) is IMMEDIATE
    assert rng.getstate() == before


@pytest.mark.parametrize(
    ("rule", "is_dropped"),
    [
        pytest.param("2->1 partition", True, id="inbound partition"),
        pytest.param("1->2 partition", False, id="outbound partition"),
        pytest.param("2->1 loss=1", False, id="loss applies at the sender"),
        pytest.param("*->1 kinds=Learn partition", False, id="type filter does not match"),
        pytest.param("*->1 kinds=HeartbeatRequest partition", True, id="type filter matches"),
    ],
)
def test_receiver_applies_only_partitions(rule: str, is_dropped: bool) -> None:
    faults = make_fault_layer(rule)
    assert faults.drops_inbound(NODE_2, NODE_1, heartbeat()) is is_dropped
    assert faults.dropped == is_dropped


def test_constructed_rules_are_validated() -> None:
    with pytest.raises(FaultError, match="unknown node 9"):
        check_rules([FaultRule(src=NodeId(9), loss=1.0)], MEMBERS, KINDS)
