"""Tests for the benchmark's load generation, measurements, triggers and reports."""

import io
import json
import re
import subprocess
from array import array
from errno import ENOSPC
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.apps.bank.state_machine import BankResult
from paxos_twisted.protocol.client import OpReply, RequestRejected
from paxos_twisted.protocol.command import Command
from paxos_twisted_client.cli.benchmark.generator import Bench, BenchPlan, Trigger, run_shell
from paxos_twisted_client.cli.benchmark.report import build_json_report, get_bench_exit_code, print_json, print_tables
from paxos_twisted_client.history import HistoryWriter
from paxos_twisted_client.limits import OUTSTANDING_MAX
from tests.client.harness import ClientHarness, FakeNode


class BenchScenario:
    """A benchmark against fake nodes that reply to each request after `delay_s` of virtual time."""

    def __init__(
        self, plan: BenchPlan, delay_s: float = 0.002, timeouts: dict[str, Any] | None = None, **bench_options: Any
    ) -> None:
        self.harness = ClientHarness(**(timeouts or {}))
        self.triggered: list[tuple[int, str]] = []
        self.delay_s = delay_s
        self.received: list[Command[Any]] = []
        self.bench = Bench(
            self.harness.clock,
            [self.harness.pool],
            plan,
            app_cli=BANK_CLI,
            run_command=self._run_trigger,
            **bench_options,
        )
        self.peak_in_flight = 0
        self._done: list[None] = []
        self.bench.finished.addCallback(self._done.append)

    def _run_trigger(self, command: str) -> Any:
        self.triggered.append((self.bench.answered, command))
        return subprocess.Popen(["true"])

    def run(self, seconds: float = 60.0) -> BenchScenario:
        self.bench.start()
        self.harness.clock.advance(0)
        while not self._done and self.harness.clock.seconds() < seconds:
            for node in self.harness.nodes:
                if node.has_pending_dial:
                    node.welcome()
                for command in node.read_commands() if node.is_connected else ():
                    self.received.append(command)
                    self.harness.clock.callLater(self.delay_s, self.reply, node, command)
            self.peak_in_flight = max(
                self.peak_in_flight, sum(client.sessions[0].outstanding for client in self.bench.clients)
            )
            self.harness.clock.advance(0.001)
        for trigger in self.bench.triggers:
            if trigger.process is not None:
                trigger.process.wait()
        return self

    def reply(self, node: FakeNode, command: Command[Any]) -> None:
        error = "funds" if command.seq % 5 == 0 else None
        node.send(OpReply(command.client, command.seq, BankResult(command.op.account, 0, error)))


def test_each_client_sends_requests_sequentially() -> None:
    scenario = BenchScenario(BenchPlan(requests=20, clients=3)).run()
    seqs = [
        [command.seq for command in scenario.received if command.client == client.sessions[0].client]
        for client in scenario.bench.clients
    ]
    assert seqs == [list(range(1, 21))] * 3
    assert scenario.peak_in_flight == 3
    assert get_bench_exit_code(scenario.bench) == 0
    report = build_json_report(scenario.bench)
    assert report["totals"]["answered"] == 60
    assert report["totals"]["rejected_by_bank"] == 12
    assert report["clients"][0]["rtt_ms"]["median"] == 2.0
    assert report["clients"][0]["rtt_ms"]["count"] == 20
    scenario.harness.end()


@pytest.mark.parametrize("delay_s", [0.002, 0.3])
@pytest.mark.parametrize("options", [{}, {"outstanding": 4}, {"rate": 20.0}], ids=str)
def test_time_limit_waits_for_requests_in_flight(options: dict[str, Any], delay_s: float) -> None:
    scenario = BenchScenario(BenchPlan(requests=10**6, clients=2, duration_s=0.5, **options), delay_s).run(2)
    assert scenario.bench.finished.called
    assert 0.5 <= scenario.bench.seconds < 0.51 + delay_s
    assert scenario.bench.answered == len(scenario.received) > 2
    assert get_bench_exit_code(scenario.bench) == 0
    scenario.harness.end()


def test_request_limit_can_precede_time_limit() -> None:
    scenario = BenchScenario(BenchPlan(requests=5, duration_s=30)).run()
    assert (scenario.bench.answered, scenario.bench.seconds < 1) == (5, True)
    scenario.harness.end()


def test_outstanding_sets_requests_in_flight() -> None:
    scenario = BenchScenario(BenchPlan(requests=30, clients=2, outstanding=8)).run()
    assert scenario.peak_in_flight == 16
    assert len(scenario.received) == 60
    scenario.harness.end()


class DelayedFirstReplyScenario(BenchScenario):
    """A scenario that delays the first reply until the session window is full."""

    def reply(self, node: FakeNode, command: Command[Any]) -> None:
        if command.seq == 1 and self.bench.completed < OUTSTANDING_MAX - 1:
            self.harness.clock.callLater(0.01, self.reply, node, command)
        else:
            super().reply(node, command)


def test_bench_resumes_after_full_window() -> None:
    scenario = DelayedFirstReplyScenario(BenchPlan(requests=OUTSTANDING_MAX + 50, outstanding=100)).run()
    assert scenario.bench.answered == OUTSTANDING_MAX + 50
    assert get_bench_exit_code(scenario.bench) == 0
    scenario.harness.end()


def test_seed_determines_transactions() -> None:
    runs = [BenchScenario(BenchPlan(requests=10, clients=2, seed=seed)).run() for seed in (4, 4, 5)]
    first, same, other = [[command.op for command in scenario.received] for scenario in runs]
    assert first == same != other
    for scenario in runs:
        scenario.harness.end()


def test_open_loop_keeps_rate_despite_slow_replies() -> None:
    scenario = BenchScenario(BenchPlan(requests=50, clients=2, rate=1000), delay_s=0.05).run()
    assert scenario.peak_in_flight > 40
    assert 0.148 < scenario.bench.seconds < 0.153
    report = build_json_report(scenario.bench)
    assert report["totals"]["rtt_ms"]["min"] >= 50
    assert report["totals"]["rtt_ms"]["max"] < 53
    scenario.harness.end()


def test_open_loop_measures_latency_from_due_time() -> None:
    """A client-side stall must show up in the latencies, avoiding coordinated omission."""
    scenario = BenchScenario(BenchPlan(requests=10, rate=100))
    scenario.bench.start()
    node = scenario.harness.nodes[0]
    node.welcome()
    scenario.harness.clock.rightNow += 0.5
    for command in node.read_commands():
        scenario.reply(node, command)
    rtts = sorted(scenario.bench.clients[0].rtts_ns)
    assert rtts == pytest.approx([int((0.5 - due / 100) * 1e9) for due in reversed(range(10))])
    scenario.harness.end()


def test_triggers_fire_at_exact_counts() -> None:
    triggers = [
        Trigger(25, "second"),
        Trigger(0, "first"),
        Trigger(40, "fourth"),
        Trigger(25, "third"),
        Trigger(1000, "never"),
    ]
    scenario = BenchScenario(BenchPlan(requests=20, clients=2, outstanding=7), triggers=triggers).run()
    assert scenario.triggered == [(0, "first"), (25, "second"), (25, "third"), (40, "fourth")]
    reported = build_json_report(scenario.bench)["triggers"]
    assert [(trigger["at"], trigger["command"], trigger["exit_code"]) for trigger in reported] == [
        (0, "first", 0),
        (25, "second", 0),
        (25, "third", 0),
        (40, "fourth", 0),
        (1000, "never", None),
    ]
    assert reported[-1]["time_ns"] is None
    scenario.harness.end()


class ShellTriggerScenario(BenchScenario):
    def _run_trigger(self, command: str) -> Any:
        return run_shell(command)


def test_failed_trigger_is_reported() -> None:
    triggers = [Trigger(2, "true"), Trigger(3, "exit 3"), Trigger(4, "kill -9 $$")]
    scenario = ShellTriggerScenario(BenchPlan(requests=5), triggers=triggers).run()
    out = Console(file=io.StringIO(), width=80)
    print_tables(scenario.bench, out)
    lines = out.file.getvalue().splitlines()  # type: ignore[attr-defined]
    assert [line.split(" s: ")[1].rstrip() for line in lines if line.startswith("at ")] == [
        "true",
        "exit 3 (failed: exit code 3)",
        "kill -9 $$ (failed: killed by signal 9)",
    ]
    assert [trigger["exit_code"] for trigger in build_json_report(scenario.bench)["triggers"]] == [0, 3, -9]
    scenario.harness.end()


def test_history_is_complete_and_chronological(tmp_path: Path) -> None:
    history = HistoryWriter((path := tmp_path / "history.jsonl").open("wb"), BANK_CLI)
    scenario = BenchScenario(BenchPlan(requests=15, clients=2, outstanding=3), history=history).run()
    history.close()
    lines = [json.loads(line) for line in path.read_bytes().splitlines()]
    assert [line["time"] for line in lines] == sorted(line["time"] for line in lines)
    invoked = [(line["client"], line["seq"]) for line in lines if line["type"] == "invoke"]
    completed = [(line["client"], line["seq"]) for line in lines if line["type"] == "ok"]
    assert len(invoked) == len(lines) / 2 == 30
    assert sorted(invoked) == sorted(completed)
    assert {line["process"] for line in lines} == {0, 1}
    scenario.harness.end()


class RejectionScenario(BenchScenario):
    def reply(self, node: FakeNode, command: Command[Any]) -> None:
        if command.seq == 3:
            node.send(RequestRejected(command.client, command.seq, "invalid", "no"))
        else:
            super().reply(node, command)


class LostReplyScenario(BenchScenario):
    def reply(self, node: FakeNode, command: Command[Any]) -> None:
        if command.seq != 3:
            super().reply(node, command)


@pytest.mark.parametrize(
    ("scenario_class", "code", "outcome"),
    [
        pytest.param(BenchScenario, 0, "answered", id="success"),
        pytest.param(RejectionScenario, 1, "failed", id="rejection"),
        pytest.param(LostReplyScenario, 4, "unknown", id="lost reply"),
    ],
)
def test_exit_code(scenario_class: type[BenchScenario], code: int, outcome: str) -> None:
    scenario = scenario_class(BenchPlan(requests=5)).run()
    assert get_bench_exit_code(scenario.bench) == code
    totals = build_json_report(scenario.bench)["totals"]
    assert totals["answered"] == 5 - (outcome != "answered")
    assert totals[outcome] >= 1
    scenario.harness.end()


class UnsupportedCallScenario(BenchScenario):
    """The cluster lacks the operations of requests 2 and 3. A node restarts during the first attempt of the latter."""

    def reply(self, node: FakeNode, command: Command[Any]) -> None:
        if command.seq == 3 and self.received.count(command) == 1:
            node.close()
        elif command.seq in (2, 3):
            node.send(RequestRejected(command.client, command.seq, "unsupported", "no such operation"))
        else:
            super().reply(node, command)


def test_unsupported_call_is_counted_even_if_an_attempt_was_lost() -> None:
    scenario = UnsupportedCallScenario(BenchPlan(requests=5)).run()
    totals = build_json_report(scenario.bench)["totals"]
    assert [totals[key] for key in ("answered", "failed", "unknown", "unsupported")] == [3, 1, 1, 2]
    scenario.harness.end()


class SessionExpiryScenario(BenchScenario):
    def reply(self, node: FakeNode, command: Command[Any]) -> None:
        if command.client == self.received[0].client:
            node.send(RequestRejected(command.client, command.seq, "expired", "session expired"))
        else:
            super().reply(node, command)


def test_expired_session_is_replaced() -> None:
    scenario = SessionExpiryScenario(BenchPlan(requests=9, outstanding=3))
    scenario.bench.start()
    node = scenario.harness.nodes[0]
    for _ in range(200):
        scenario.harness.clock.advance(0.001)
        if node.has_pending_dial:
            node.welcome(applied=10)
        if node.is_connected:
            for command in node.read_commands():
                scenario.received.append(command)
                scenario.reply(node, command)
    client = scenario.bench.clients[0]
    assert scenario.bench.completed == 9
    assert (client.answered, client.failed + client.unknown) == (6, 3)
    assert len({command.client for command in scenario.received}) == 2
    scenario.harness.end()


def test_stopped_bench_reports_partial_results() -> None:
    scenario = BenchScenario(BenchPlan(requests=1000))
    scenario.harness.clock.callLater(0.1, scenario.bench.stop)
    scenario.run()
    report = build_json_report(scenario.bench)
    assert 0 < report["totals"]["answered"] < 100
    assert report["exit_code"] == 4
    scenario.harness.end()


def test_history_write_error_stops_bench() -> None:
    class FullDisk(io.BytesIO):
        def write(self, data: Any) -> int:
            raise OSError(ENOSPC, "No space left on device")

    history = HistoryWriter(FullDisk(), BANK_CLI)
    plan = BenchPlan(requests=20_000, clients=2, outstanding=50)
    scenario = BenchScenario(plan, history=history).run()
    report = build_json_report(scenario.bench)
    assert history.failure == "No space left on device"
    assert 0 < report["totals"]["answered"] < 20_000
    scenario.harness.end()


def test_longest_gap_reports_timeout_share() -> None:
    scenario = BenchScenario(BenchPlan(requests=3))
    scenario.bench.start()
    first, second, _ = scenario.harness.nodes
    first.welcome()
    scenario.reply(first, *first.read_commands())
    scenario.harness.advance(1.1)
    second.welcome()
    for _ in range(2):
        (command,) = second.read_commands()
        scenario.reply(second, command)
    gap = build_json_report(scenario.bench)["totals"]["longest_gap"]
    assert gap["ms"] == pytest.approx(1100, abs=1)
    assert gap["timeout_share"] == pytest.approx(1 / 1.1, abs=0.01)
    assert build_json_report(scenario.bench)["reconnects"]["timeout_read"] == 1
    scenario.harness.end()


def test_table_fits_80_columns_and_json_parses() -> None:
    scenario = BenchScenario(BenchPlan(requests=40, clients=3)).run()
    out = Console(file=io.StringIO(), width=80)
    print_tables(scenario.bench, out)
    text = out.file.getvalue()  # type: ignore[attr-defined]
    assert "…" not in text
    first, header = text.splitlines()[0], text.splitlines()[2]
    assert first.startswith("3 clients x 40 transactions")
    assert header.split() == ["client", "replies", "mean", "min", "max", "median", "std", "dev", "p99", "max", "gap"]
    assert "sample (n-1)" in text
    raw = Console(file=io.StringIO())
    print_json(scenario.bench, raw)
    assert json.loads(raw.file.getvalue())["totals"]["answered"] == 120  # type: ignore[attr-defined]
    scenario.harness.end()


def test_client_without_replies_has_no_round_trip_times() -> None:
    scenario = BenchScenario(BenchPlan(requests=40, clients=2)).run()
    scenario.bench.clients[0].rtts_ns = array("q")
    output = io.StringIO()
    print_tables(scenario.bench, Console(file=output, width=80))
    assert ["1", "0", *"------"] in [line.split()[:8] for line in output.getvalue().splitlines()]
    scenario.harness.end()


@pytest.mark.parametrize("latency_ms", [153, 1023, 123456])
def test_large_latencies_fit_80_columns(latency_ms: int) -> None:
    scenario = BenchScenario(BenchPlan(requests=40, clients=2)).run()
    for client in scenario.bench.clients:
        client.rtts_ns = array("q", [latency_ms * 1_000_000] * 40)
        client.rejected = 3
    output = io.StringIO()
    print_tables(scenario.bench, Console(file=output, width=80))
    (total,) = (line.split() for line in output.getvalue().splitlines() if "total" in line)
    assert [float(cell) for cell in total[1:8]] == [80, *[latency_ms] * 4, 0, latency_ms]
    assert "…" not in output.getvalue()
    assert "80, including 6 declined (e.g. insufficient funds)" in output.getvalue()
    scenario.harness.end()


def test_requests_that_are_pending_at_an_interrupt_are_not_failures() -> None:
    """One of them is in flight, and the other has not been sent."""
    scenario = BenchScenario(BenchPlan(requests=20, rate=10), delay_s=60).run(0.05)
    for node in scenario.harness.nodes:
        if node.is_connected:
            node.reset()
    scenario.harness.clock.advance(0.1)
    (client,) = scenario.bench.clients
    assert client.in_flight == 2
    scenario.bench.stop()
    scenario.harness.pool.close()
    assert (client.in_flight, client.failed, client.unknown) == (0, 0, 0)


def stall(scenario: BenchScenario, seconds: int) -> None:
    """Let time pass while the nodes accept no connections and read no requests."""
    for _ in range(10 * seconds):
        scenario.harness.clock.advance(0.1)


@pytest.mark.parametrize("healthy_s", [0, 0.1], ids=["at the start", "midway"])
@pytest.mark.parametrize(
    "options", [{}, {"clients": 3, "outstanding": 4}, {"rate": 50.0}, {"duration_s": 600.0}], ids=str
)
def test_stalled_benchmark_says_why_and_gives_up(options: dict[str, Any], healthy_s: float) -> None:
    notices: list[str] = []
    scenario = BenchScenario(BenchPlan(requests=10**6, **options), notify=notices.append).run(healthy_s)
    stall(scenario, 25)
    assert scenario.bench.finished.called
    scenario.harness.end()
    (notice,) = notices
    report = build_json_report(scenario.bench)
    assert report["error"].startswith("gave up")
    for event in report["reconnect_events"]:
        assert event["address"] in notice
        assert event["address"] in report["error"]
    assert report["exit_code"] == 4
    assert report["totals"]["answered"] == len(scenario.received)
    assert report["totals"]["longest_gap"]["ms"] >= 19_000


def test_summary_of_an_interrupted_benchmark_accounts_for_every_request() -> None:
    scenario = BenchScenario(BenchPlan(requests=500, outstanding=3)).run(0.02)
    scenario.bench.stop()
    scenario.harness.end()  # This completes the three requests in flight.
    console = Console(record=True, file=io.StringIO())
    print_tables(scenario.bench, console)
    counts = re.findall(
        r"^(?:completed|failed|outcome unknown|interrupted) +(\d+)", console.export_text(), re.MULTILINE
    )
    assert sum(map(int, counts)) == 500


@pytest.mark.parametrize(
    ("plan", "delay_s", "timeout_s"),
    [
        pytest.param(BenchPlan(requests=4), 9, 10, id="repeated outages"),
        pytest.param(BenchPlan(requests=1), 25, 30, id="long timeout"),
        pytest.param(BenchPlan(requests=2, rate=0.04), 2, 10, id="idle between requests"),
    ],
)
@pytest.mark.stage("checks")
def test_slow_benchmark_does_not_give_up(plan: BenchPlan, delay_s: float, timeout_s: float) -> None:
    scenario = BenchScenario(plan, delay_s, {"read_s": 600, "request_s": timeout_s}).run()
    assert (scenario.bench.answered, scenario.bench.error) == (plan.requests, "")
    scenario.harness.end()


def test_benchmark_that_ends_with_failures_says_why() -> None:
    scenario = BenchScenario(BenchPlan(requests=1)).run(0)
    stall(scenario, 12)
    assert scenario.bench.finished.called
    assert "no reply within 10 s" in scenario.bench.error
    scenario.harness.end()
