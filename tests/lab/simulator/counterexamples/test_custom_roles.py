"""Tests of `paxossim --roles` and `paxossim skeleton`."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosInvariants
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.counterexamples import custom_roles
from paxos_twisted_lab.simulator.main import cli
from tests.lab.roles.mistakes import MISTAKES, VARIANTS, write_roles

pytestmark = [pytest.mark.simulation, pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")]


def check(path: Path, *args: str) -> Result:
    return CliRunner().invoke(cli, ["--roles", str(path), *args], catch_exceptions=False)


def test_skeleton_fails_until_it_is_implemented_and_is_never_overwritten(tmp_path: Path) -> None:
    path = tmp_path / "roles.py"
    assert CliRunner().invoke(cli, ["skeleton", str(path)]).exit_code == 0
    result = check(path)
    assert (result.exit_code, result.output.count("not implemented yet")) == (3, 3)
    path.write_text("# Work")
    assert CliRunner().invoke(cli, ["skeleton", str(path)]).exit_code == 2
    assert path.read_text() == "# Work"
    result = check(path)
    assert result.exit_code == 2
    assert "has no acceptor, proposer or learner" in result.output


@pytest.mark.long
def test_solution_passes_every_run(tmp_path: Path) -> None:
    result = check(write_roles(tmp_path))
    assert result.exit_code == 0, result.output
    assert "All invariants held in 120 runs" in result.output


@pytest.mark.long
def test_roles_that_depart_from_conventions_pass_every_run(tmp_path: Path) -> None:
    path = write_roles(tmp_path)
    for correct, variant, _ in VARIANTS.values():
        path.write_text(path.read_text().replace(correct, variant))
    result = check(path)
    assert result.exit_code == 0, result.output
    assert "Convention: " in result.output


@pytest.mark.parametrize(
    ("name", "violation"),
    [
        pytest.param("proposer discards values", "proposes a different value", marks=pytest.mark.stage("checks")),
        pytest.param("acceptor hides its votes", "omits its vote|proposes a different value", marks=pytest.mark.long),
        pytest.param("learner needs no majority", "no quorum|undecided slot", marks=pytest.mark.long),
    ],
)
def test_violation_has_a_short_trace_and_a_replay(name: str, violation: str, tmp_path: Path) -> None:
    result = check(write_roles(tmp_path, *MISTAKES[name][:2]))
    assert result.exit_code == 3
    trace = result.output.partition("Simulating")[2]
    assert re.search(rf"Accept: .*\n\n✗ [^\n]*({violation})", trace, re.DOTALL), result.output
    assert len(trace.splitlines()) < 40
    assert (tmp_path / "roles-counterexample.html").exists()


@pytest.mark.parametrize(("name", "full_runs"), [("proposer leaves a gap", 0), ("learner needs no majority", 3)])
@pytest.mark.stage("checks")
def test_later_runs_find_violations(name: str, full_runs: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(custom_roles, "SMALL_RUNS", 0)
    monkeypatch.setattr(custom_roles, "FULL_RUNS", full_runs)
    assert "To step through this run" in check(write_roles(tmp_path, *MISTAKES[name][:2])).output


@pytest.mark.stage("checks")
def test_exception_that_needs_a_cluster_points_to_its_line(tmp_path: Path) -> None:
    path = write_roles(tmp_path, "self.decided.add(learn.slot)", "self.decided.add(learn.slot); assert learn.slot != 5")
    for arguments in ((), ("replay", "1"), ("swarm", "--seeds", "1")):
        result = check(path, *arguments)
        assert result.exit_code == 3
        assert "roles.py, line 55: AssertionError" in result.output
        assert "not at fault" not in result.output
    assert check(write_roles(tmp_path), "replay", "1").exit_code == 0


@pytest.mark.stage("checks")
def test_roles_are_not_blamed_for_a_run_that_fails_anyway(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*arguments: object) -> None:
        raise InvariantError("agreement", "a bug elsewhere")

    monkeypatch.setattr(MultiPaxosInvariants, "propose", fail)
    monkeypatch.setattr(custom_roles, "SMALL_RUNS", 1)
    monkeypatch.setattr(custom_roles, "FULL_RUNS", 1)
    result = check(write_roles(tmp_path))
    assert result.exit_code == 0
    assert "Ignored 4 failed run(s)" in result.output
    assert "is not at fault" in check(write_roles(tmp_path), "replay", "1").output


@pytest.mark.parametrize("arguments", [("swarm", "--engine", "epaxos"), ("mutants",)])
def test_command_that_would_ignore_the_roles_is_refused(arguments: tuple[str, ...], tmp_path: Path) -> None:
    assert check(write_roles(tmp_path), *arguments).exit_code == 2


@pytest.mark.parametrize(
    ("statement", "text"),
    [
        ("os._exit(0)", "exited with code 0"),
        ("learn.slot == 5 and os._exit(0)", "exited during a simulation"),
        ("raise KeyboardInterrupt", "KeyboardInterrupt"),
        ("x = []; x.append(x); return x", "RecursionError"),
        ("raise ValueError(input())", "EOFError"),
        ("os.write(1, b'\\x1b[2J'); print('\\x1b[2J' * 10**5); raise ValueError('\\x1b[2J')", "\\u001b[2J"),
    ],
)
@pytest.mark.long
def test_misbehaving_roles_fail_without_disturbing_a_grading_script(statement: str, text: str, tmp_path: Path) -> None:
    path = write_roles(
        tmp_path, "self.decided.add(learn.slot)", f"self.decided.add(learn.slot); import os; {statement}"
    )
    command = [sys.executable, "-m", "paxos_twisted_lab.simulator.main", "--roles", path]
    result = subprocess.run(command, input="next.py\n", capture_output=True, text=True, check=False, timeout=120)
    assert result.returncode == 3
    assert text in result.stdout
    assert "\x1b" not in result.stdout
    assert len(result.stdout) < 50_000
