"""`paxossim --with FILE`: roles of one's own in the shipped engine, and what is wrong with them."""

import re
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from paxos_twisted_lab.simulator import shrink
from paxos_twisted_lab.simulator.main import cli

pytestmark = pytest.mark.simulation

PAGE = (Path(__file__).parents[3] / "docs" / "linearizability.md").read_text()
ACCEPTOR = re.search(r"```python\n(# my_acceptor\.py\n.*?)```", PAGE, re.DOTALL)[1]  # type: ignore[index]


def paxossim(folder: Path, text: str, *words: str) -> Result:
    """Run it with a file."""
    file = folder / "own.py"
    file.write_text(text)
    return CliRunner().invoke(cli, ["--with", str(file), *words])


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        pytest.param("prepare.crnd <= self.rnd", "False", id="promises any round"),
        pytest.param("self.votes.within(prepare.slot, self.votes.stop)", "()", id="hides its votes"),
    ],
)
def test_a_mistake_is_found_and_told(right: str, wrong: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shrink, "RUNS_MAX", 0)  # that search takes long, and mutants test it
    assert right in ACCEPTOR
    done = paxossim(tmp_path, ACCEPTOR.replace(right, wrong))
    assert done.exit_code == 3, done.output
    assert re.search(r"(Prepare|Promise): .*\n\n✗ Node \d (promises|forgets) ", done.output, re.DOTALL), done.output
    again = re.search(r"paxossim --with \S+ (replay \d+) --trace", done.output)
    assert again
    assert paxossim(tmp_path, ACCEPTOR.replace(right, wrong), *again[1].split()).exit_code == 3
    assert paxossim(tmp_path, ACCEPTOR, *again[1].split()).exit_code == 0, "afterwards all is as it was"


@pytest.mark.parametrize(
    ("text", "said", "code"),
    [
        (
            ACCEPTOR.replace("self.rnd = accept.rnd", "self.rnd = accept.round"),
            r"own.py, line \d+: AttributeError: ",
            3,
        ),
        ("x = 1\nclass A(B): pass", "own.py, line 2: NameError: name 'B' is not defined", 2),
        (ACCEPTOR.replace("def handle_accept", "def handle_acept"), "do you mean handle_accept", 2),
        ("x = (", "own.py, line 1: SyntaxError: ", 2),
        ("", "has no class that inherits from Acceptor, Learner, Proposer", 2),
    ],
)
def test_a_file_that_fails_is_told_where(text: str, said: str, code: int, tmp_path: Path) -> None:
    done = paxossim(tmp_path, text)
    assert done.exit_code == code
    assert re.search(said, done.output), done.output
    assert "Traceback" not in done.output
