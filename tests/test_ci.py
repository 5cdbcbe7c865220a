"""The test stages: their definition in conftest.py, `.ci/run`, the Makefile and the workflows."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from tests.conftest import STAGES, may_have_quick_tests

pytestmark = pytest.mark.stage("checks")

ROOT = Path(__file__).parents[1]

SAMPLE = """
from pytest import mark, skip
def test_unit(): pass
def test_skip(): skip()
@mark.requires("no-such-program")
def test_tool(): pass
@mark.long
def test_search(): pass
@mark.integration
@mark.long
def test_soak(): pass
@mark.integration
@mark.stage("core")
class TestCluster:
    def test_failover(self): pass
    @mark.stage("quick")
    def test_smoke(self): pass
"""

PROPERTY_SAMPLE = """
from hypothesis import given, settings, strategies
from tests.example_counts import scale_examples
def record(name):
    with open("examples", "a") as file: print(name, file=file)
@given(strategies.integers())
def test_default(number): record("default")
@settings(max_examples=scale_examples(30))
@given(strategies.integers())
def test_scaled(number): record("scaled")
"""

LIST_STAGES = """
import pytest
class Plugin:
    def pytest_itemcollected(self, item):
        from tests.conftest import get_stage
        print("collected", get_stage(item), item.nodeid.partition("::")[0])
raise SystemExit(pytest.main(["--collect-only", "-qq", "-s"], [Plugin()]))
"""

RunCi = Callable[..., subprocess.CompletedProcess[str]]


def run(*command: str | Path, cwd: Path = ROOT, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=cwd, env=os.environ | environment, capture_output=True, text=True, check=False)


def run_sample(directory: Path, source: str, stage: str, ci: str = "") -> subprocess.CompletedProcess[str]:
    """Run one stage of a test file with the project's pytest configuration."""
    shutil.copy(ROOT / "pyproject.toml", directory)
    shutil.copy(ROOT / "tests" / "conftest.py", directory)
    (directory / "test_sample.py").write_text(source)
    return run(sys.executable, "-m", "pytest", "-v", "-rN", f"--stage={stage}", "test_sample.py", cwd=directory, CI=ci)


@pytest.fixture
def run_ci(tmp_path: Path) -> RunCi:
    """Return a function that runs `.ci/run` with programs that only print what they would do."""
    stubs = {
        "dpkg-query": "exit 1",
        "apt-get": 'echo apt-get "$@"',
        "micromamba": 'echo micromamba "$@"',
        # Even a dry run executes recipes that call make recursively, as test-conda does.
        "make": f'exec {shutil.which("make")} --dry-run --assume-old=test-conda --assume-old=test-oldest-python "$@"',
    }

    def run_ci(*stages: str, **overrides: str) -> subprocess.CompletedProcess[str]:
        for name, body in (stubs | overrides).items():
            (tmp_path / name).write_text(f"#!/bin/sh\n{body}\n")
            (tmp_path / name).chmod(0o755)
        return run(ROOT / ".ci/run", *stages, PATH=f"{tmp_path}:{os.environ['PATH']}")

    return run_ci


def test_every_test_file_is_collected_and_every_stage_has_tests() -> None:
    result = run(sys.executable, "-c", LIST_STAGES)
    assert result.returncode == 0, result.stdout[-3000:] + result.stderr
    collected = re.findall(r"^collected (\S+) (\S+)$", result.stdout, re.MULTILINE)
    definition = re.compile(r"^ *(async )?def test_", re.MULTILINE)
    test_files = {path for path in ROOT.glob("tests/**/*.py") if definition.search(path.read_text())}
    assert test_files <= {ROOT / path for _, path in collected}
    assert {stage for stage, _ in collected} == set(STAGES)
    quick_files = {path for stage, path in collected if stage == "quick"}
    assert [path for path in quick_files if not may_have_quick_tests(ROOT / path)] == []


@pytest.mark.parametrize(
    ("args", "stages"),
    [((), ("quick", "checks", "core", "lab")), (("all",), STAGES), (("compat", "lab"), ("compat", "lab"))],
    ids=["gate", "all", "named"],
)
def test_each_requested_stage_runs_once_and_in_full(
    run_ci: RunCi, args: tuple[str, ...], stages: tuple[str, ...]
) -> None:
    result = run_ci(*args)
    assert result.returncode == 0, result.stderr
    commands = "\n".join(re.findall(r"bin/pytest .*", result.stdout))
    assert tuple(re.findall(r"--stage=(\S+)", commands)) == stages
    assert not re.search(r" (-k|-m|--deselect|--ignore|tests)\b", commands)


def test_stage_installs_only_its_own_tools(run_ci: RunCi) -> None:
    output = run_ci("lab-monitoring").stdout
    assert re.search(r"mmdebstrap.*gpg-agent", output, re.DOTALL)
    assert not re.search("podman|chromium|micromamba|go build", output)


@pytest.mark.parametrize("failure", [{"make": '[ "$1" = test ]'}, {"micromamba": "exit 1"}], ids=["tests", "tools"])
def test_failed_stage_fails_the_run_and_all_times_are_printed(run_ci: RunCi, failure: dict[str, str]) -> None:
    result = run_ci("platforms", "quick", **failure)
    assert result.returncode == 1
    outcomes = re.findall(r"^(\S+) +\d+:\d\d +(\w+)$", result.stdout, re.MULTILINE)
    assert outcomes == [("platforms", "FAILED"), ("quick", "passed"), ("total", "FAILED")]


def test_unknown_stage_is_rejected_before_any_stage_runs(run_ci: RunCi) -> None:
    result = run_ci("quick", "labs")
    assert (result.returncode, result.stdout) == (2, "")
    assert "Unknown stage: labs" in result.stderr
    assert " ".join(STAGES) in result.stderr


def test_scheduled_workflow_runs_every_stage() -> None:
    job = yaml.safe_load((ROOT / ".github/workflows/scheduled.yml").read_text())["jobs"]["stage"]
    assert job["strategy"]["matrix"] == {"stage": list(STAGES)}
    assert job["steps"][-1]["run"].endswith(".ci/run ${{ matrix.stage }}")


def test_every_stage_is_documented() -> None:
    section = (ROOT / "CONTRIBUTING.md").read_text().partition("### Stages")[2].partition("\n#")[0]
    assert tuple(re.findall(r"^\| `([a-z-]+)` \|", section, re.MULTILINE)) == STAGES


@pytest.mark.requires("actionlint")
def test_workflows_pass_actionlint() -> None:
    subprocess.run(["actionlint", *ROOT.glob(".github/workflows/*.yml")], check=True)


@pytest.mark.parametrize(
    ("stage", "ci", "outcomes", "status"),
    [
        ("quick", "", {"unit": "PASSED", "skip": "FAILED", "smoke": "PASSED"}, 1),
        ("checks", "", {"tool": "SKIPPED"}, 0),
        ("checks", "true", {"tool": "ERROR"}, 1),
        ("core", "", {"failover": "PASSED"}, 0),
        ("simulation", "", {"search": "PASSED"}, 0),
        ("integration", "", {"soak": "PASSED"}, 0),
    ],
)
def test_stage_selection_and_skips(tmp_path: Path, stage: str, ci: str, outcomes: dict[str, str], status: int) -> None:
    result = run_sample(tmp_path, SAMPLE, stage, ci)
    assert dict(re.findall(r"::test_(\w+) ([A-Z]+)", result.stdout)) == outcomes, result.stdout + result.stderr
    assert result.returncode == status


@pytest.mark.parametrize(("stage", "default", "scaled"), [("quick", 10, 3), ("checks", 100, 30)])
def test_property_tests_run_in_two_stages(tmp_path: Path, stage: str, default: int, scaled: int) -> None:
    result = run_sample(tmp_path, PROPERTY_SAMPLE, stage)
    assert result.returncode == 0, result.stdout + result.stderr
    assert (tmp_path / "examples").read_text().split() == ["default"] * default + ["scaled"] * scaled


def test_misspelled_stage_marker_is_an_error(tmp_path: Path) -> None:
    result = run_sample(tmp_path, SAMPLE.replace('"core"', '"croe"'), "simulation")
    assert result.returncode == pytest.ExitCode.USAGE_ERROR
    assert "unknown stage 'croe'" in result.stderr
