"""Tests of `paxossim --roles`."""

import re
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from paxos_twisted_lab.simulator import shrink
from paxos_twisted_lab.simulator.main import cli

pytestmark = pytest.mark.simulation

DOCUMENTATION = (Path(__file__).parents[3] / "docs" / "linearizability.md").read_text()
ACCEPTOR_SOURCE = re.search(r"```python\n(# my_acceptor\.py\n.*?)```", DOCUMENTATION, re.DOTALL)[1]  # type: ignore[index]


def run_paxossim(directory: Path, source: str, *args: str) -> Result:
    """Write `source` to a roles file and run `paxossim` with it."""
    file = directory / "roles.py"
    file.write_text(source)
    return CliRunner().invoke(cli, ["--roles", str(file), *args])


@pytest.mark.parametrize(
    ("original", "replacement"),
    [
        pytest.param("prepare.crnd <= self.rnd", "False", id="promises any round"),
        pytest.param("self.votes.slice(prepare.slot, self.votes.stop)", "()", id="hides its votes"),
    ],
)
def test_faulty_acceptor_produces_replayable_counterexample(
    original: str, replacement: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shrink, "RUNS_MAX", 0)  # Shrinking is slow, and the mutant tests cover it.
    assert original in ACCEPTOR_SOURCE
    result = run_paxossim(tmp_path, ACCEPTOR_SOURCE.replace(original, replacement))
    assert result.exit_code == 3, result.output
    violation = r"Node \d promises|The durable round of node \d drops|Slot \d+ was chosen"
    assert re.search(rf"(Prepare|Promise): .*\n\n✗ ({violation}) ", result.output, re.DOTALL), result.output
    replay_command = re.search(r"paxossim --roles \S+ (replay \d+) --trace", result.output)
    assert replay_command
    assert (
        run_paxossim(tmp_path, ACCEPTOR_SOURCE.replace(original, replacement), *replay_command[1].split()).exit_code
        == 3
    )
    assert run_paxossim(tmp_path, ACCEPTOR_SOURCE, *replay_command[1].split()).exit_code == 0, (
        "the faulty role must not remain patched in"
    )


@pytest.mark.parametrize(
    ("source", "pattern", "code"),
    [
        (
            ACCEPTOR_SOURCE.replace("self.rnd = accept.rnd", "self.rnd = accept.round"),
            r"roles.py, line \d+: AttributeError: ",
            3,
        ),
        ("x = 1\nclass A(B): pass", "roles.py, line 2: NameError: name 'B' is not defined", 2),
        (ACCEPTOR_SOURCE.replace("def handle_accept", "def handle_acept"), "did you mean handle_accept", 2),
        ("x = (", "roles.py, line 1: SyntaxError: ", 2),
        ("", "has no class that inherits from Acceptor, Learner, Proposer", 2),
    ],
)
def test_broken_roles_file_reports_error_without_traceback(
    source: str, pattern: str, code: int, tmp_path: Path
) -> None:
    result = run_paxossim(tmp_path, source)
    assert result.exit_code == code
    assert re.search(pattern, result.output), result.output
    assert "Traceback" not in result.output
