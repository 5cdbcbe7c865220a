"""Tests of the command line, topologies, services and statistics against Maelstrom's documentation."""

from random import Random
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from paxos_twisted.config.option_aliases import expand_aliases
from paxos_twisted_lab.commands import maelstrom
from paxos_twisted_lab.commands.main import OPTION_ALIASES
from paxos_twisted_lab.maelstrom import stalls
from paxos_twisted_lab.maelstrom.history import Call
from paxos_twisted_lab.maelstrom.services import LastWriteWinsKv, SequentialKv, create_services
from paxos_twisted_lab.maelstrom.topology import build_topology
from paxos_twisted_lab.maelstrom.workloads import Broadcast

READ = {"type": "read", "key": 0}
TXN = "txn-rw-register --node-count 2 --concurrency 2n --time-limit 20 --rate 1000 --consistency-models"


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("echo --node-count 1 --time-limit 10", {"rate": 5, "concurrency": 1, "time_limit_s": 10}),
        (
            "unique-ids --time-limit 30 --rate 1000 --node-count 3 --availability total --nemesis partition",
            {"availability": 1, "nemeses": ("partition",)},
        ),
        (
            "broadcast --node-count 25 --time-limit 20 --rate 100 --latency 100",
            {"nodes": 25, "latency_ms": 100, "latency_dist": "constant", "topology": "grid", "nemeses": ("none",)},
        ),
        ("g-counter --node-count 3 --rate 100 --time-limit 20 --nemesis partition", {"polls_final_reads": False}),
        ("kafka --node-count 2 --concurrency 2n --time-limit 20 --rate 1000", {"concurrency": 4, "latency_ms": 0}),
        (f"{TXN} read-uncommitted", {"availability": 0}),
        (f"{TXN} read-committed --availability total \N{EN DASH}-nemesis partition", {"nemeses": ("partition",)}),
    ],
)
def test_gossip_glomers_command_lines_are_understood(
    options: str, expected: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    plans = []
    monkeypatch.setattr(maelstrom, "_run", lambda _programs, plan, *_: plans.append(plan))
    args = expand_aliases(f"test --bin node -w {options}".split(), OPTION_ALIASES)
    result = CliRunner().invoke(maelstrom.maelstrom, args)
    assert result.exit_code == 0, result.output
    assert {name: getattr(plans[0], name) for name in expected} == expected


@pytest.mark.parametrize(
    "option", ["--concurrency=0n", "--availability=2", "--nemesis=partition,pause", "--consistency-models=serializable"]
)
def test_invalid_option_is_rejected(option: str) -> None:
    result = CliRunner().invoke(maelstrom.maelstrom, ["test", "--bin", "missing", "-w", "echo", option])
    assert result.exit_code == 2
    assert option.partition("=")[0] in result.output


@pytest.mark.parametrize(
    ("name", "neighbors"),
    [
        ("grid", "13 024 1 04 13"),
        ("line", "1 02 13 24 3"),
        ("tree", "12 034 0 1 1"),
        ("tree3", "123 04 0 0 1"),
        ("tree4", "1234 0 0 0 0"),
        ("total", "1234 0234 0134 0124 0123"),
    ],
)
def test_topology_of_five_nodes(name: str, neighbors: str) -> None:
    assert list(map("".join, build_topology(name, "01234").values())) == neighbors.split()


@pytest.mark.parametrize("service", ["lin-kv", "seq-kv"])
def test_store_replies_to_a_single_client(service: str) -> None:
    handle = create_services(Random(1))[service]
    cas = {"type": "cas", "key": 0, "from": True, "to": 1}
    create = {**cas, "create_if_not_exists": True}
    replies = [handle("n0", body) for body in (READ, cas, create, create, {**READ, "key": "0"}, {"type": "ts"}, READ)]
    assert [reply.get("code") for reply in replies] == [20, 20, None, 22, 20, 10, None]
    assert replies[-1] == {"type": "read_ok", "value": 1}


def test_sequential_store_reads_are_stale_but_monotonic() -> None:
    store = SequentialKv(Random(1))
    observed = []
    for value in range(100):
        store.handle("n1", {"type": "write", "key": 0, "value": value})
        observed.append(store.handle("n2", READ).get("value", -1))
        assert store.handle("n1", READ)["value"] == value, "a client reads its own writes"
    assert observed == sorted(observed)
    assert observed != list(range(100))


def test_sequential_store_may_order_a_repeated_write_in_the_past() -> None:
    final_values = set()
    for seed in range(20):
        store = SequentialKv(Random(seed))
        for node, key, value in (("n1", 0, 1), ("n2", 0, 2), ("n1", 0, 1), ("n2", "barrier", 1)):
            store.handle(node, {"type": "write", "key": key, "value": value})
        final_values.add(store.handle("n2", READ)["value"])
    assert final_values == {1, 2}


def test_last_write_wins_store_goes_back_in_time_but_converges() -> None:
    now_ns = 0
    store = LastWriteWinsKv(Random(1), lambda: now_ns)
    observed = []
    for value in range(100):
        now_ns += 10**7
        store.handle("n0", {"type": "write", "key": 0, "value": value})
        observed.append(store.handle("n0", READ).get("value", -1))
    assert observed != sorted(observed)
    now_ns += 2 * 10**9
    assert {store.handle("n0", READ)["value"] for _ in range(20)} == {99}


def test_stable_latency_ends_at_the_last_read_without_the_value() -> None:
    workload = Broadcast(Random(1))
    body = next(body for body in map(workload.generate, range(100)) if body["type"] == "broadcast")
    calls = [Call(0, 1, "n0", body, 0, 10, {"type": "broadcast_ok"})]
    for start, values in ((20, [body["message"]]), (40, None), (30, []), (50, [body["message"]])):
        calls.append(Call(1, start, "n1", {"type": "read"}, start, 60, {"type": "read_ok", "messages": values}))
        workload.on_complete(calls[-1])
    workload.check(calls)
    assert workload.measure_stable_latencies(calls) == [30]


@pytest.mark.parametrize(
    ("step_s", "busy", "starved", "left_s", "is_overloaded"),
    [
        (0.25, 0.5, 0, 0, False),
        (0.25, 0, 0.1, 1, False),
        (0.25, 0, 0.6, 6, True),
        (0.25, 1, 0, 10, True),
        (1, 0, 0, 7.5, True),
    ],
)
def test_stalls_extend_timeouts(
    step_s: float, busy: float, starved: float, left_s: float, is_overloaded: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 0.0
    monkeypatch.setattr(stalls, "time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setattr(stalls, "_read_own_busy_time", lambda: busy * now_s)
    monkeypatch.setattr(stalls, "read_tree_run_delay", lambda _pid: starved * now_s)
    monitor = stalls.StallMonitor(lambda: [1, 2])
    while now_s < 10:
        now_s += step_s
        monitor.measure(0, now_s)
    assert monitor.time_left(0, 10) == pytest.approx(left_s)
    assert monitor.was_overloaded(0, 10) == is_overloaded


@pytest.mark.parametrize(
    ("command", "is_grading", "services"),
    [
        ("test --bin node", False, tuple(create_services(Random(1)))),
        ("grade node", True, None),
        ("grade node --services lin-tso,seq-kv", True, ("lin-tso", "seq-kv")),
    ],
)
def test_only_grade_is_stricter_than_maelstrom(
    command: str, is_grading: bool, services: tuple | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    plans = []
    monkeypatch.setattr(maelstrom, "_run", lambda _programs, plan, *_: plans.append(plan))
    CliRunner().invoke(maelstrom.maelstrom, f"{command} -w lin-kv")
    assert [(plan.options.is_grading, plan.services) for plan in plans] == [(is_grading, services)]
