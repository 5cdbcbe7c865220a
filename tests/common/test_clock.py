"""Durations are measured on the monotonic clock: in nodes, clients, tools, playbooks' helpers and benchmarks."""

import ast
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos_twisted.common.clock import date_ns

ROOT = Path(__file__).parents[2]
FOLDERS = ("paxos_twisted", "client", "lab", "ansible", "benchmarks", "grafana", "prometheus", "docs")

DATES = {
    ("paxos_twisted/common/clock.py", "time.time_ns"): "turns moments into dates",
    ("paxos_twisted/common/clock.py", "twisted.internet.reactor"): "gives it a monotonic clock",
    ("paxos_twisted/server/service.py", "time.time_ns"): "dates of events",
    (
        "paxos_twisted/server/web/admin_api.py",
        "time.time_ns",
    ): "when a backup was taken, and when certificates were taken back",
    ("paxos_twisted/storage/member_cache.py", "time.time_ns"): "when a node became a member",
    ("paxos_twisted/server/web/authorization.py", "time.time_ns"): "when an order was given",
    ("paxos_twisted/cli/user_commands.py", "time.gmtime"): "the same, for people",
    (
        "paxos_twisted/cli/user_commands.py",
        "time.time",
    ): "when a token ends; what date it is where certificates are made",
    ("paxos_twisted/server/clients/authentication.py", "time.time"): "whether it has ended",
    ("paxos_twisted/server/assemble.py", "time.time_ns"): "dates for applications that have any",
    ("paxos_twisted/security/ca.py", "time.time_ns"): "when certificates begin and end",
    ("paxos_twisted/security/ca.py", "datetime.now"): "whether they end soon",
    ("paxos_twisted/security/identity.py", "time.time"): "whether a certificate has ended",
    ("paxos_twisted/security/identity.py", "time.gmtime"): "the day on which it ends",
    ("paxos_twisted/cli/certificate_commands.py", "datetime.now"): "the same, for people",
    ("paxos_twisted/cli/archive.py", "time.time_ns"): "when something was archived",
    ("paxos_twisted/cli/archive.py", "time.gmtime"): "the names of its files",
    (
        "paxos_twisted/cli/force_new_cluster.py",
        "time.gmtime",
    ): "when a cluster was rescued, and what it had stored last",
    ("paxos_twisted/storage/sqlite_store.py", "time.time_ns"): "when the last record was written, for a rescue",
    ("paxos_twisted/server/web/http.py", "time.time_ns"): "/clock: what time it is here",
    ("paxos_twisted/observability/logs.py", "time.time"): "the date of a line",
    ("paxos_twisted/observability/registry.py", "time.time"): "when the machine was started",
    ("lab/paxos_twisted_lab/local/faulty_node.py", "time.time"): "sets a clock ahead",
    ("lab/paxos_twisted_lab/local/faulty_node.py", "time.time_ns"): "the same",
    ("ansible/library/paxos_facts.py", "time.time"): "compares the machines' dates",
}
"""Where a date is meant, and why. Nobody subtracts these from each other to see how long something took."""

WALL = {
    *("time.time", "time.time_ns", "time.ctime", "time.gmtime"),
    *("datetime.now", "datetime.utcnow", "datetime.today", "date.today", "runtime.seconds"),
    "twisted.internet.reactor",  # its timers follow the wall clock until `monotonic_reactor` has seen it
    *("task.cooperate", "task.Cooperator", "click.progressbar"),  # measure their turns and rates by it
}


def uses(tree: ast.AST) -> Iterator[str]:
    """Everything of WALL that a module names."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            yield f"{node.value.id}.{node.attr}"
        elif isinstance(node, ast.Attribute) and isinstance(node.value, ast.Attribute):
            yield f"{node.value.attr}.{node.attr}"
        elif isinstance(node, ast.ImportFrom):
            for name in node.names:
                yield f"{node.module}.{name.name}"
                yield f"{(node.module or '').rpartition('.')[2]}.{name.name}"


def test_no_duration_is_measured_on_the_wall_clock() -> None:
    found = {
        (str(file.relative_to(ROOT)), name)
        for folder in FOLDERS
        for file in (ROOT / folder).rglob("*.py")
        for name in uses(ast.parse(file.read_text()))
        if name in WALL
    }
    assert found - DATES.keys() == set(), (
        "measure by time.monotonic; paxos_twisted/common/clock.py has a reactor and dates"
    )
    assert DATES.keys() - found == set(), "these are no more"


@pytest.mark.parametrize("kind", ["epollreactor", "asyncioreactor"])
def test_timers_of_every_reactor_fire_when_the_wall_clock_is_set_back(kind: str) -> None:
    code = f"""
import time
real, back_s = time.time, [0]
time.time = lambda: real() - back_s[0]
from twisted.internet import {kind}
from paxos_twisted.common.clock import monotonic_reactor
reactor = monotonic_reactor({kind}.install)
assert monotonic_reactor() is reactor
reactor.callLater(0.1, reactor.stop)
reactor.callLater(0, back_s.__setitem__, 0, 3600)
reactor.run()
"""
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    assert subprocess.run([sys.executable, "-c", code], env=environment, timeout=30, check=False).returncode == 0


def test_moments_keep_their_distance_as_dates(monkeypatch: pytest.MonkeyPatch) -> None:
    moment = time.monotonic_ns()
    assert abs(date_ns(moment) - time.time_ns()) < 1e9
    monkeypatch.setattr(time, "monotonic_ns", lambda: 50)
    monkeypatch.setattr(time, "time_ns", lambda: 1000)
    assert (date_ns(40), date_ns(50)) == (990, 1000)
