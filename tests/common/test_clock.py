"""Tests that all production code, tools and benchmarks measure durations on the monotonic clock."""

import ast
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos_twisted.common.clock import to_wall_time_ns

ROOT = Path(__file__).parents[2]
SOURCE_DIRS = ("paxos_twisted", "client", "lab", "ansible", "benchmarks", "grafana", "prometheus", "docs")

ALLOWED_USES = {
    ("client/paxos_twisted_client/etcd/periods.py", "time.time_ns"): "assigns a job to its period, as cron does",
    ("ansible/plugins/filter/rollback.py", "time.gmtime"): "displays the dates of certificates and commits",
    ("ansible/plugins/filter/durations.py", "time.time"): "the age of a date that an operator gives",
    ("ansible/plugins/modules/paxos_diagnostics.py", "time.time"): "selects log entries by their timestamps",
    ("ansible/plugins/action/paxos_bug_report.py", "time.time"): "compares the clocks of the hosts",
    ("ansible/roles/backup/files/backup_job/catalog.py", "time.time"): "recognizes backups from a fast clock",
    ("ansible/plugins/module_utils/backup_catalog.py", "time.time"): "a link to the previous file",
    ("ansible/roles/backup/files/backup_job/take.py", "time.time"): "backup file names and metrics",
    ("ansible/roles/backup/files/backup_job/take.py", "time.gmtime"): "backup file names",
    ("ansible/roles/backup/files/backup_job/verify.py", "time.time"): "the time of the last test restore",
    ("lab/paxos_twisted_lab/simulator/checks/determinism.py", "time.ctime"): "detects calls by applications",
    ("lab/paxos_twisted_lab/simulator/checks/determinism.py", "time.gmtime"): "detects calls by applications",
    ("lab/paxos_twisted_lab/webui/play.py", "task.Cooperator"): "replaces its clock",
    ("paxos_twisted/common/clock.py", "time.time_ns"): "converts monotonic timestamps",
    ("paxos_twisted/common/clock.py", "twisted.internet.reactor"): "installs the monotonic clock",
    ("paxos_twisted/server/subservices/monitor.py", "time.time_ns"): "event timestamps",
    (
        "paxos_twisted/server/web/admin_api.py",
        "time.time_ns",
    ): "backup and revocation timestamps",
    ("paxos_twisted/storage/member_cache.py", "time.time_ns"): "member join times",
    ("paxos_twisted/storage/directory.py", "time.time_ns"): "storage creation times, which order incarnations",
    ("paxos_twisted/server/web/authorization.py", "time.time_ns"): "audit log timestamps",
    (
        "paxos_twisted/cli/user_commands.py",
        "time.time",
    ): "token expiry and the CA host's time",
    ("paxos_twisted/server/clients/authentication.py", "time.time"): "token expiry",
    ("paxos_twisted/server/epoch/assemble.py", "time.time_ns"): "application timestamps",
    ("paxos_twisted/security/ca.py", "time.time_ns"): "certificate validity periods",
    ("paxos_twisted/security/ca.py", "datetime.now"): "certificate renewal",
    ("paxos_twisted/security/identity.py", "time.time"): "certificate expiry",
    ("paxos_twisted/security/tls_contexts.py", "time.time"): "certificate expiry",
    ("paxos_twisted/cli/certificate_commands.py", "datetime.now"): "displays remaining validity",
    ("paxos_twisted/cli/revocations.py", "time.time_ns"): "revocation timestamps",
    ("paxos_twisted/cli/archive.py", "time.time_ns"): "archive timestamps",
    ("paxos_twisted/cli/archive.py", "time.gmtime"): "archive file names",
    (
        "paxos_twisted/cli/force_new_cluster.py",
        "time.gmtime",
    ): "displays recovery and last write times",
    ("paxos_twisted/storage/sqlite_store.py", "time.time_ns"): "last write time, for forced recovery",
    ("paxos_twisted/server/web/http.py", "time.time_ns"): "the /clock endpoint",
    ("paxos_twisted/observability/logs.py", "time.time"): "log timestamps",
    ("paxos_twisted/observability/metrics/registry.py", "time.time"): "host boot time",
    ("ansible/plugins/modules/paxos_alertmanager.py", "time.time"): "the end of the test alert",
    ("ansible/plugins/modules/paxos_alertmanager.py", "time.gmtime"): "the end of the test alert",
    ("lab/paxos_twisted_lab/harness/host_load.py", "time.time_ns"): "host boot time",
    ("lab/paxos_twisted_lab/machines/__main__.py", "time.time"): "a scenario's time range on the dashboards",
    ("lab/paxos_twisted_lab/local/faulty_node.py", "time.time"): "injects clock skew",
    ("lab/paxos_twisted_lab/local/faulty_node.py", "time.time_ns"): "injects clock skew",
}
"""Permitted uses of the wall clock, with the reason for each. None of them measures a duration."""

WALL_CLOCK_APIS = {
    *("time.time", "time.time_ns", "time.ctime", "time.gmtime"),
    *("datetime.now", "datetime.utcnow", "datetime.today", "date.today", "runtime.seconds"),
    "twisted.internet.reactor",  # Its timers use the wall clock until `monotonic_reactor` patches it.
    *("task.cooperate", "task.Cooperator", "click.progressbar"),  # These use the wall clock internally.
}


def iter_dotted_names(tree: ast.AST) -> Iterator[str]:
    """Yield the dotted names that a module imports or accesses."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            yield f"{node.value.id}.{node.attr}"
        elif isinstance(node, ast.Attribute) and isinstance(node.value, ast.Attribute):
            yield f"{node.value.attr}.{node.attr}"
        elif isinstance(node, ast.ImportFrom):
            for name in node.names:
                yield f"{node.module}.{name.name}"
                yield f"{(node.module or '').rpartition('.')[2]}.{name.name}"


@pytest.mark.stage("checks")
def test_wall_clock_is_used_only_where_allowed() -> None:
    actual_uses = {
        (str(file.relative_to(ROOT)), name)
        for directory in SOURCE_DIRS
        for file in (ROOT / directory).rglob("*.py")
        for name in iter_dotted_names(ast.parse(file.read_text()))
        if name in WALL_CLOCK_APIS
    }
    assert actual_uses - ALLOWED_USES.keys() == set(), (
        "use time.monotonic or the helpers in paxos_twisted/common/clock.py"
    )
    assert ALLOWED_USES.keys() - actual_uses == set(), "remove these stale allowlist entries"


@pytest.mark.parametrize("reactor_module", ["epollreactor", "asyncioreactor"])
@pytest.mark.stage("checks")
def test_reactor_timers_fire_after_wall_clock_steps_back(reactor_module: str) -> None:
    code = f"""
import time
real, back_s = time.time, [0]
time.time = lambda: real() - back_s[0]
from twisted.internet import {reactor_module}
from paxos_twisted.common.clock import monotonic_reactor
reactor = monotonic_reactor({reactor_module}.install)
assert monotonic_reactor() is reactor
reactor.callLater(0.1, reactor.stop)
reactor.callLater(0, back_s.__setitem__, 0, 3600)
reactor.run()
"""
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    assert subprocess.run([sys.executable, "-c", code], env=environment, timeout=30, check=False).returncode == 0


def test_wall_time_conversion_preserves_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    now_ns = time.monotonic_ns()
    assert abs(to_wall_time_ns(now_ns) - time.time_ns()) < 1e9
    monkeypatch.setattr(time, "monotonic_ns", lambda: 50)
    monkeypatch.setattr(time, "time_ns", lambda: 1000)
    assert (to_wall_time_ns(40), to_wall_time_ns(50)) == (990, 1000)
