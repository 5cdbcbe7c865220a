"""The application of docs/new-application.md, taken from the page: found by its path, simulated, and judged.

`tests/test_doc_examples.py` types the page's commands, which run it in a real cluster with its client.
"""

import gzip
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.apps.registry import APPLICATIONS, ENTRY_POINTS, App, find
from paxos_twisted.checker.history import History
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import check_recorded
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.config.config import make_config
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.archive import LogFile, Passage, seal_passage
from paxos_twisted.storage.backup import Head, stream
from paxos_twisted_lab.simulator.swarm import SEARCH_EVERY, World, run_seed

PAGE = Path(__file__).parents[2] / "docs" / "new-application.md"


@pytest.fixture(scope="module")
def counter(tmp_path_factory: pytest.TempPathFactory) -> Iterator[App]:
    folder = tmp_path_factory.mktemp("elsewhere")
    code = re.search(r"^```python\n(# counter\.py\n.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    assert code
    (folder / "counter.py").write_text(code[1])
    app = find("counter.py", folder)
    assert app is not None
    yield app
    sys.path.remove(str(folder))
    del APPLICATIONS["counter"], sys.modules["counter"]


@pytest.mark.parametrize("engine", ENGINES)
def test_it_runs_in_the_simulator(counter: App, engine: str) -> None:
    assert run_seed(SEARCH_EVERY, world=World(engine, counter.name)).error == ""


def told(counter: App, totals: list[int]) -> History[Any, Any]:
    """One client adds 1 to a counter, time after time, and is told these totals."""
    history: History[Any, Any] = History()
    for seq, total in enumerate(totals, 1):
        op = counter.rules().read_op(b'{"kind": "add", "name": "visits"}')
        history.invoke(1, 1, seq, op, 2 * seq)
        result = counter.rules().read_result(b'{"kind": "total", "value": %d}' % total)
        history.ok(1, 1, seq, result, 2 * seq + 1)
    return history


def test_the_checker_knows_it_by_its_state_machine(counter: App) -> None:
    assert check_recorded(counter.rules(), told(counter, [1, 2, 3])).outcome is Outcome.OK
    assert check_recorded(counter.rules(), told(counter, [1, 2, 2])).outcome is Outcome.VIOLATION
    assert check_recorded(counter.rules(fresh=False), told(counter, [7, 8])).outcome is Outcome.OK, "who knows"


def test_it_may_be_a_folder_with_a_file_for_each_part(
    counter: App, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    machine, words = Path(counter.place).read_text().split("NAME, BY =")
    (tmp_path / "tally").mkdir()
    (tmp_path / "tally" / "state_machine.py").write_text(machine)
    (tmp_path / "tally" / "cli.py").write_text(f"from tally.state_machine import *\nNAME, BY ={words}")
    app = find("tally/", tmp_path)
    assert app is not None
    try:
        op = app.words().verbs[0].make("visits", 2)
        assert app.words().say(op, app.state_machine().apply(op, 1)) == "visits is 2"
        with pytest.raises(LookupError, match="no class that inherits from Users"):
            app.users()
    finally:
        del APPLICATIONS["tally"]


def test_an_entry_point_names_a_module_inside_a_package(
    counter: App, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for folder in ("tallies", "tallies-1.dist-info"):
        (tmp_path / folder).mkdir()
    shutil.copy(counter.place, tmp_path / "tallies" / "counting.py")
    (tmp_path / "tallies-1.dist-info" / "METADATA").write_text("Name: tallies\n")
    (tmp_path / "tallies-1.dist-info" / "entry_points.txt").write_text(f"[{ENTRY_POINTS}]\ntally = tallies.counting\n")
    monkeypatch.syspath_prepend(tmp_path)
    app = find("tally")
    assert app is APPLICATIONS.pop("tally")
    assert (app.state_machine().name, app.program) == ("tally", "paxosclient tally")


def test_where_nothing_is_or_something_else(counter: App, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    with pytest.raises(ValueError, match=r"there is no /.*nothing\.py"):
        find("nothing.py", tmp_path)
    assert find("nothing") is None
    with pytest.raises(ValueError, match="json is no application"):
        find("json")
    code = Path(counter.place).read_text()
    (tmp_path / "again.py").write_text(code.replace("(Application):", '(Application):\n    name = "counter"'))
    with pytest.raises(ValueError, match="the name of another application: counter"):
        find("again.py", tmp_path)
    (tmp_path / "queue.py").write_text(code)
    with pytest.raises(ValueError, match=r"queue.py needs another name"):
        find("queue.py", tmp_path)
    (tmp_path / "half.py").write_text(code.replace("def apply", "def something"))
    with pytest.raises(ValueError, match=r"half.py is no application yet: .* apply"):
        find("half.py", tmp_path)


@pytest.mark.integration
def test_a_new_folder_among_ours_is_all_that_it_takes(counter: App, tmp_path: Path) -> None:
    apps = shutil.copytree(PAGE.parents[1] / "paxos_twisted" / "apps", tmp_path / "apps")
    (apps / "tally").mkdir()
    shutil.copy(counter.place, apps / "tally" / "__init__.py")
    program = f"""if True:
        import paxos_twisted
        paxos_twisted.__path__.insert(0, {str(tmp_path)!r})
        from paxos_twisted.apps.registry import APPLICATIONS
        print(APPLICATIONS["tally"].state_machine().name, APPLICATIONS["tally"].program, sep=": ")
    """
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "tally: paxosclient tally\n"


@pytest.mark.parametrize("words", ["export 2027-01-01T000000Z.backup", "archive --verify ."])
def test_its_backups_are_read_with_its_configuration(counter: App, tmp_path: Path, words: str) -> None:
    state, file = ReplicatedState(counter.state_machine(), 1000), tmp_path / "2027-01-01T000000Z.backup"
    head = Head(NEWEST, "", "local", "multipaxos", counter.name, state.applied, 0, session_expiry=1000)
    file.write_bytes(gzip.compress(b"".join(stream(head, state.photograph()))))
    LogFile(file.with_suffix(".log"), "", head.slot).add(10**6, seal_passage(Passage("", head.slot, 0, [], True)))
    (tmp_path / "own.yml").write_text(make_config(0, application=counter.name))

    def run(config: str) -> "subprocess.CompletedProcess[str]":
        command, env = [Path(sys.executable).with_name("paxosctl"), *words.split()], {"PAXOS_CONFIG": config}
        return subprocess.run(command, cwd=tmp_path, env=os.environ | env, capture_output=True, text=True, check=False)

    assert "the application counter is not known here: give --config" in run("").stderr
    done = run("own.yml")
    assert done.returncode == 0, done.stderr
