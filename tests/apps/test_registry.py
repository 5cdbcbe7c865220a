"""Tests for loading custom applications, using the example from docs/new-application.md.

`tests/test_doc_examples.py` runs the same example on a real cluster.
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

from paxos_twisted.apps.cli import load_app_cli
from paxos_twisted.apps.registry import APPLICATIONS, ENTRY_POINT_GROUP, App, find_application
from paxos_twisted.checker.history import History
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import check_loaded_history
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.config.config import make_config
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.replica.catch_up.exported_state import LogSegment
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.archive import ArchiveLogWriter, encode_segment
from paxos_twisted.storage.backup import BackupHeader, stream_backup
from paxos_twisted_lab.simulator.swarm import SEARCH_INTERVAL, SimConfig, run_seed

GUIDE_PATH = Path(__file__).parents[2] / "docs" / "new-application.md"


@pytest.fixture(scope="module")
def counter(tmp_path_factory: pytest.TempPathFactory) -> Iterator[App]:
    directory = tmp_path_factory.mktemp("elsewhere")
    code = re.search(r"^```python\n(# counter\.py\n.*?)^```$", GUIDE_PATH.read_text(), re.MULTILINE | re.DOTALL)
    assert code
    (directory / "counter.py").write_text(code[1])
    app = find_application("counter.py", directory)
    assert app is not None
    yield app
    sys.path.remove(str(directory))
    del APPLICATIONS["counter"], sys.modules["counter"]


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.stage("checks")
def test_custom_application_runs_in_simulator(counter: App, engine: str) -> None:
    assert run_seed(SEARCH_INTERVAL, config=SimConfig(engine, counter.name)).error == ""


def build_history(counter: App, totals: list[int]) -> History[Any, Any]:
    """Build a history in which one client repeatedly increments a counter and receives `totals`."""
    history: History[Any, Any] = History()
    for seq, total in enumerate(totals, 1):
        op = counter.make_model().decode_op(b'{"kind": "add", "name": "visits"}')
        history.invoke(1, 1, seq, op, 2 * seq)
        result = counter.make_model().decode_result(b'{"kind": "add-return", "value": %d}' % total)
        history.ok(1, 1, seq, result, 2 * seq + 1)
    return history


def test_checker_falls_back_to_state_machine_model(counter: App) -> None:
    assert check_loaded_history(counter.make_model(), build_history(counter, [1, 2, 3])).outcome is Outcome.OK
    assert check_loaded_history(counter.make_model(), build_history(counter, [1, 2, 2])).outcome is Outcome.VIOLATION
    verdict = check_loaded_history(counter.make_model(fresh=False), build_history(counter, [7, 8]))
    assert verdict.outcome is Outcome.NOT_CHECKED


def test_application_can_be_a_package(counter: App, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    (tmp_path / "tally").mkdir()
    shutil.copy(counter.spec, tmp_path / "tally" / "state_machine.py")
    (tmp_path / "tally" / "cli.py").write_text(
        "from paxos_twisted.apps.cli import AppCli\n"
        "class TallyCli(AppCli):\n"
        "    def format_result(self, op, result): return f'{op.name} is {result.value}'\n"
    )
    app = find_application("tally/", tmp_path)
    assert app is not None
    try:
        op = load_app_cli(app).commands[0].make_op("visits", 2)
        assert load_app_cli(app).format_result(op, app.state_machine().apply(op, 1)) == "visits is 2"
    finally:
        del APPLICATIONS["tally"]


def test_application_is_found_by_entry_point(counter: App, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for directory in ("tallies", "tallies-1.dist-info"):
        (tmp_path / directory).mkdir()
    shutil.copy(counter.spec, tmp_path / "tallies" / "counting.py")
    (tmp_path / "tallies-1.dist-info" / "METADATA").write_text("Name: tallies\n")
    (tmp_path / "tallies-1.dist-info" / "entry_points.txt").write_text(
        f"[{ENTRY_POINT_GROUP}]\ntally = tallies.counting\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    app = find_application("tally")
    assert app is APPLICATIONS.pop("tally")
    assert (app.state_machine().name, app.program) == ("tally", "paxosclient tally")


def test_missing_or_invalid_application_is_rejected(
    counter: App, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    with pytest.raises(ValueError, match=r"/.*nothing\.py does not exist"):
        find_application("nothing.py", tmp_path)
    assert find_application("nothing") is None
    with pytest.raises(ValueError, match="json is not an application"):
        find_application("json")
    code = Path(counter.spec).read_text()
    (tmp_path / "again.py").write_text(code.replace("(Application):", '(Application):\n    name = "counter"'))
    with pytest.raises(ValueError, match="name counter is already in use"):
        find_application("again.py", tmp_path)
    (tmp_path / "queue.py").write_text(code)
    with pytest.raises(ValueError, match=r"queue.py conflicts with"):
        find_application("queue.py", tmp_path)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("@", "# ", "no method that is marked with @command or @query"),
        (" -> int:", ":", "the return value needs a type annotation"),
        ("by: int", "by", "parameter by needs a type annotation"),
        ("str, int)", "str, list[int])", "rows of table 'totals' cannot contain list"),
        ("def __init__(self) -> None:\n        self.", "", "totals is a class attribute"),
        ("self.totals = ", "self.other = Table('totals', str, int); self.totals = ", "names .* must be unique"),
    ],
)
def test_mistake_in_definition_is_explained(
    counter: App, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, old: str, new: str, message: str
) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    file = tmp_path / f"{tmp_path.name}.py"
    file.write_text(Path(counter.spec).read_text().replace(old, new))
    with pytest.raises(ValueError, match=f"is not a valid application: .*{message}"):
        find_application(str(file))


def test_version_that_skips_its_predecessor_is_rejected(
    counter: App, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    file = tmp_path / "siblings.py"
    versions = "class V2(Counter): version = 2\nclass V3(Counter): version = 3\n"
    file.write_text(Path(counter.spec).read_text() + versions)
    with pytest.raises(ValueError, match="V3 must be a subclass of the previous version, V2"):
        find_application(str(file))


def test_tutorial_shows_the_example_file(counter: App) -> None:
    assert Path(counter.spec).read_text() == (GUIDE_PATH.parents[1] / "examples" / "counter.py").read_text()


@pytest.mark.integration
def test_new_subpackage_is_registered_automatically(counter: App, tmp_path: Path) -> None:
    apps = shutil.copytree(GUIDE_PATH.parents[1] / "paxos_twisted" / "apps", tmp_path / "apps")
    (apps / "tally").mkdir()
    shutil.copy(counter.spec, apps / "tally" / "__init__.py")
    program = f"""if True:
        import paxos_twisted
        paxos_twisted.__path__.insert(0, {str(tmp_path)!r})
        from paxos_twisted.apps.registry import APPLICATIONS
        print(APPLICATIONS["tally"].state_machine().name, APPLICATIONS["tally"].program, sep=": ")
    """
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "tally: paxosclient tally\n"


@pytest.mark.parametrize("command_line", ["export 2027-01-01T000000Z.backup", "archive --verify ."])
@pytest.mark.stage("checks")
def test_reading_custom_application_backup_requires_config(counter: App, tmp_path: Path, command_line: str) -> None:
    state, file = ReplicatedState(counter.state_machine(), 1000), tmp_path / "2027-01-01T000000Z.backup"
    header = BackupHeader(
        LATEST_FORMAT, "", "local", "multipaxos", counter.name, state.applied, 0, session_ttl_slots=1000
    )
    file.write_bytes(gzip.compress(b"".join(stream_backup(header, state.begin_snapshot()))))
    ArchiveLogWriter(file.with_suffix(".log"), "", header.slot).add(
        10**6, encode_segment(LogSegment("", header.slot, 0, [], True))
    )
    (tmp_path / "own.yml").write_text(make_config(0, application=counter.name))

    def run(config: str) -> subprocess.CompletedProcess[str]:
        command, env = [Path(sys.executable).with_name("paxosctl"), *command_line.split()], {"PAXOS_CONFIG": config}
        return subprocess.run(command, cwd=tmp_path, env=os.environ | env, capture_output=True, text=True, check=False)

    assert "unknown application counter; pass the --config" in run("").stderr
    process = run("own.yml")
    assert process.returncode == 0, process.stderr
