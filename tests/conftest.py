"""Test stages (see CONTRIBUTING.md), shared settings, and a check that no test leaks a process."""

import contextlib
import gc
import os
import re
import shutil
import signal
import subprocess
import sys
import time
import uuid
from collections import Counter
from collections.abc import Generator, Iterable, Iterator
from pathlib import Path

import psutil
import pytest
from hypothesis import HealthCheck, is_hypothesis_test, settings

from paxos_twisted.common.process import GC_THRESHOLD
from tests.example_counts import DEFAULT_EXAMPLES, QUICK_EXAMPLES
from tests.releases import Release

gc.set_threshold(GC_THRESHOLD)  # Match the production programs.

# Background jobs start with SIGINT ignored. Child processes would inherit that, breaking the Ctrl-C tests.
signal.signal(signal.SIGINT, signal.default_int_handler)

STAGES = (
    *("quick", "checks", "core", "lab"),  # The gate.
    *("simulation", "integration", "examples", "compat", "platforms"),
    *("lab-maintenance", "lab-monitoring", "lab-errors", "lab-applications", "lab-examples", "lab-shared"),
    *("lab-team", "lab-upgrade", "lab-recipes", "lab-package"),
)

DEFAULT_STAGES = {"integration": "integration", "requires": "checks", "ansible": "checks", "long": "simulation"}
"""The stage that each marker implies for a test without a `stage` marker. The first match applies."""

MODULE_STAGE = re.compile(rf"^pytestmark = (\[\n)?.*mark\.(stage|{'|'.join(DEFAULT_STAGES)})\b", re.MULTILINE)
"""Matches a marker that assigns a whole file to a stage."""

SLOW_FUNCTION_S = 2.0
"""The quick stage lists the test functions whose cases take longer than this in total.

It does not fail them, because a time limit would also fail correct tests on a busy host.
"""

OLD_RELEASE_COMMIT = "88c29130b3d0a99833a2698f5daa28f38732c524"
"""Version 0.6.0, from which the `lab-upgrade` stage upgrades."""

FORMAT_8_COMMIT = "10d2954f57c7aadfa1bf58652b65190cbe065ed6"
"""Version 0.5.0, with which that stage tests a change of the format, and the rules of format 8."""

RUN_ID_VARIABLE = "PAXOS_TEST_RUN"
"""The environment variable that identifies this run's descendants, even after they detach."""

EXIT_GRACE_S = 30.0
"""Time allowed for browser helpers and orphaned nodes to exit after their parent."""

os.environ[RUN_ID_VARIABLE] = uuid.uuid4().hex

# Give each xdist worker its own range of default ports. A cluster's etcd ports start 400 above its base port.
os.environ["PAXOS_BASE_PORT"] = str(7900 + 600 * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--stage", choices=STAGES, help="run only the tests of this stage")


def pytest_configure(config: pytest.Config) -> None:
    settings.register_profile(
        "project",
        settings.get_profile("ci" if os.environ.get("CI") else "default"),
        max_examples=QUICK_EXAMPLES if config.option.stage == "quick" else DEFAULT_EXAMPLES,
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("project")
    if config.option.stage == "quick":
        # `make test` does not install Ansible. A test that needs it must fail even where `make setup` has.
        sys.modules["ansible"] = None


def get_stage(item: pytest.Item) -> str:
    """Return the one stage that a test belongs to."""
    if marker := item.get_closest_marker("stage"):
        (stage,) = marker.args
        if stage not in STAGES:
            raise pytest.UsageError(f"{item.nodeid}: unknown stage {stage!r}; choose from {', '.join(STAGES)}")
        return stage
    return next((stage for name, stage in DEFAULT_STAGES.items() if item.get_closest_marker(name)), "quick")


def is_selected(item: pytest.Function, stage: str) -> bool:
    """Return whether a stage runs a test. `checks` repeats the quick property tests with all their examples."""
    own_stage = get_stage(item)
    return own_stage == stage or (own_stage == "quick" and stage == "checks" and is_hypothesis_test(item.obj))


def may_have_quick_tests(path: Path) -> bool:
    source = path.read_text(encoding="utf-8")
    return 'stage("quick")' in source or not MODULE_STAGE.search(source)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save the quick stage the time to import the files of other stages."""
    if config.option.stage == "quick" and collection_path.match("test_*.py"):
        return None if may_have_quick_tests(collection_path) else True
    return None


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("ansible"):
        pytest.importorskip("ansible.release", reason="requires Ansible; run `make setup`")
    for marker in item.iter_markers("requires"):
        missing = [program for program in marker.args if not shutil.which(program)]
        if marker.kwargs.get("root") and os.geteuid() != 0:
            missing.append("root privileges")
        if missing:
            pytest.skip(f"requires {', '.join(missing)}")


def reject_skip(report: pytest.TestReport | pytest.CollectReport, config: pytest.Config) -> None:
    """Turn a skip into a failure in CI and in the quick stage."""
    if report.skipped and not hasattr(report, "wasxfail") and (os.environ.get("CI") or config.option.stage == "quick"):
        report.outcome = "failed"
        report.longrepr = f"{report.longrepr[2]} (skips are errors in CI and in the quick stage)"


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    reject_skip(report, item.config)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    reject_skip(report, collector.config)
    return report


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select the stage, and start the slow files first so that all workers finish at about the same time."""
    if stage := config.option.stage:
        config.hook.pytest_deselected(items=[item for item in items if not is_selected(item, stage)])
        items[:] = [item for item in items if is_selected(item, stage)]
    slow = {item.path for item in items if {"integration", "simulation"} & {mark.name for mark in item.iter_markers()}}
    items.sort(key=lambda item: (item.path.name != "test_doc_examples.py", item.path not in slow))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exclude collected tests and modules from garbage collection, since they live for the whole run."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """List the slow functions of the quick stage. They do not fail, because the host may be busy."""
    if config.option.stage != "quick":
        return
    durations: Counter[str] = Counter()
    for report in terminalreporter.getreports("passed") + terminalreporter.getreports(""):  # Calls and fixtures.
        durations[report.nodeid.partition("[")[0]] += report.duration
    if slow := [
        f"{seconds:5.1f} s  {name}" for name, seconds in durations.most_common(10) if seconds > SLOW_FUNCTION_S
    ]:
        terminalreporter.section("slowest test functions")
        terminalreporter.line("\n".join(slow))


def find_descendants(ignored: Iterable[int]) -> dict[int, str]:
    """Return the command line of each live descendant process, by PID."""
    descendants = {}
    for pid in set(psutil.pids()).difference(ignored):
        with contextlib.suppress(psutil.Error):
            process = psutil.Process(pid)
            if process.environ().get(RUN_ID_VARIABLE) == os.environ[RUN_ID_VARIABLE]:
                descendants[pid] = " ".join(process.cmdline())
    return descendants


@pytest.fixture
def posix_only(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide Linux-only features from the Python processes that the test starts."""
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).with_name("posix_only")), prepend=os.pathsep)


@pytest.fixture(scope="session")
def new_release() -> Release:
    """Return the code under test."""
    return Release(Path(__file__).parents[1], Path(sys.executable))


def install_release(commit: str, root: Path, *extras: str) -> Release:
    """Export a release from Git, and install it and the `extras` with its own Makefile and lock files."""
    git = ["git", "-C", Path(__file__).parents[1], "archive", commit]
    archive = subprocess.run(git, capture_output=True, check=False)
    if archive.returncode:
        advice = "in a shallow clone, run `git fetch --unshallow`"
        pytest.skip(f"requires commit {commit}; {advice} ({archive.stderr.decode().strip()})")
    subprocess.run(["tar", "-x"], cwd=root, input=archive.stdout, check=True)
    # The lock files of 0.5.0 have no wheels for Python 3.15. This also tests that a cluster may mix interpreters.
    python = shutil.which("python3.11") or sys.executable
    make = ["make", f"PYTHON={python}", *(f".venv/.{extra}" for extra in extras)]
    subprocess.run(make, cwd=root, env=os.environ | {"MAKEFLAGS": "", "PIP_COMPILE": "false"}, check=True)
    return Release(root, root / ".venv/bin/python")


@pytest.fixture(scope="session")
def old_release(tmp_path_factory: pytest.TempPathFactory, new_release: Release) -> Release:
    """Return the previous release."""
    release = install_release(OLD_RELEASE_COMMIT, tmp_path_factory.mktemp("release"), "etcd", "ansible")
    assert release.version != new_release.version, "the tests tell the releases apart by their versions"
    return release


@pytest.fixture(scope="session")
def format_8_release(tmp_path_factory: pytest.TempPathFactory) -> Release:
    """Return the last release that creates clusters in format 8."""
    return install_release(FORMAT_8_COMMIT, tmp_path_factory.mktemp("release"), "etcd")


@pytest.fixture(autouse=True, scope="module")
def _check_process_leaks() -> Iterator[None]:
    """Kill processes leaked by a test module, and fail its last test."""
    before = psutil.pids()
    yield
    deadline = time.monotonic() + EXIT_GRACE_S
    while leaked := find_descendants(ignored=before):
        if time.monotonic() > deadline:
            break
        time.sleep(0.05)
    for pid in leaked:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    assert not leaked, f"leaked processes: {leaked}"
