"""A command that keeps running says why it cannot work, whenever the reason changes."""

from contextlib import suppress
from http.server import ThreadingHTTPServer

import pytest
from click.testing import CliRunner

from paxos_twisted.admin.admin_client import AdminClient, NodeError
from paxos_twisted.admin.cluster_events import ClockOffset
from paxos_twisted.cli import watch
from paxos_twisted.cli.main import cli
from paxos_twisted.config.config import make_config
from paxos_twisted.observability.traces.trace_types import DECIDED, TraceBatch, TraceLine


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Run a command against one node, which answers a method with the given outcomes. Then press Ctrl-C."""
    config = tmp_path / "cluster.yml"
    config.write_text(make_config(0, cluster="test"))
    monkeypatch.setattr("time.sleep", lambda _: None)

    def run(method, outcomes, *args):
        remaining = iter(outcomes)

        def answer(*_):
            outcome = next(remaining, KeyboardInterrupt())
            if isinstance(outcome, BaseException):
                raise outcome
            return outcome

        monkeypatch.setattr(AdminClient, method, answer)
        return CliRunner().invoke(cli, ["-c", str(config), *map(str, args)])

    return run


OUTAGE = [NodeError("connection refused"), NodeError("connection refused"), NodeError("the certificate has expired")]
NOTICES = ["node 1: connection refused", "node 1: the certificate has expired", "node 1: reachable again"]


def test_watch_reports_an_outage_and_resumes(run, monkeypatch):
    monkeypatch.setattr(watch, "measure_clock_offset", lambda *_: ClockOffset(0, 0))
    monkeypatch.setattr(watch, "RETRY_DELAY_S", 0)
    before, after = (
        TraceBatch(name, 1, 1, (TraceLine(0, 1, DECIDED, f"slot {slot}", slot=slot, count=1),))
        for name, slot in (("old cluster", 9), ("new cluster", 0))
    )
    result = run("poll_trace", [before, *OUTAGE, after], "watch")
    notices = [line for line in result.stderr.splitlines() if line.startswith("node 1")]
    assert notices == NOTICES
    assert "decided slot 0" in result.stdout
    assert result.stdout.split()[0][-6] in "+-", "the time has its offset"


def test_web_ui_prints_why_a_node_is_silent(run, monkeypatch):
    def poll_until_interrupted(server):
        while True:
            with suppress(NodeError):
                server.route("GET", f"/{server.key}/1/segments?after=0")

    monkeypatch.setattr(AdminClient, "clock_ns", lambda api: 0)
    monkeypatch.setattr(ThreadingHTTPServer, "serve_forever", poll_until_interrupted)
    assert run("get", [*OUTAGE, b"{}"], "ui").stderr.splitlines() == NOTICES


def test_target_discovery_reports_each_new_reason(run, tmp_path):
    result = run("members", [*OUTAGE, []], "prometheus-sd", tmp_path / "targets.yml")
    assert [line for line in result.stderr.splitlines() if line.startswith("waiting")] == [
        "waiting: node 1: connection refused",
        "waiting: node 1: the certificate has expired",
    ]
    assert "reachable again" in result.stderr


def test_target_discovery_keeps_other_files(run, tmp_path):
    (neighbor := tmp_path / "targets.new").write_text("mine")
    run("members", [[]], "prometheus-sd", tmp_path / "targets.yml")
    assert neighbor.read_text() == "mine"
    (other := tmp_path / "other.yml").write_text(text := "- {targets: ['a:1'], labels: {cluster: other, node: '1'}}")
    result = run("members", [[]], "prometheus-sd", other)
    assert (result.exit_code, other.read_text()) == (1, text)
    assert "cluster other" in result.stderr


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("- targets: ['a:1']\n  targets: ['b:1']\n  labels: {node: '1'}", 'targets.yml:2: duplicate key "targets"'),
        ("#" * 300_000, "exceeds the limit"),
    ],
    ids=["duplicate key", "too large"],
)
def test_target_discovery_names_the_fault_of_its_file(run, tmp_path, text, message):
    (file := tmp_path / "targets.yml").write_text(text)
    result = run("members", [[]], "prometheus-sd", file)
    assert (result.exit_code, file.read_text()) == (1, text)
    assert message in result.stderr
