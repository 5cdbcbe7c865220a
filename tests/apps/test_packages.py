"""Tests that an application in a package gets the same name, however a node or a client finds it."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

COUNTER = Path(__file__).parents[2] / "examples" / "counter.py"

PRINT_NAMES = """
import sys
from paxos_twisted.apps.registry import find_application, load_class
app = find_application(sys.argv[1])
from acme.ledger.app import Counter
print(app.name, load_class(Counter).name, app.state_machine().definition is Counter)
"""


@pytest.mark.parametrize(
    ("spec", "layout", "name"),
    [
        ("acme.ledger.app", "", "app"),
        ("src/acme/ledger/app.py", "", "app"),
        ("acme.ledger", "export", "ledger"),
        ("acme.ledger.app", "export", "ledger"),
        ("books", "entry point", "books"),
        ("acme.ledger.app", "entry point", "books"),
    ],
)
def test_node_and_client_agree_on_the_name(tmp_path: Path, spec: str, layout: str, name: str) -> None:
    package = tmp_path / "src" / "acme" / "ledger"
    package.mkdir(parents=True)
    (package.parent / "__init__.py").touch()
    (package / "__init__.py").write_text("from .app import Counter\n" if layout == "export" else "")
    (package / "rules.py").write_text("LIMIT = 1\n")
    shutil.copy(COUNTER, package / "app.py")
    with (package / "app.py").open("a") as file:
        file.write("from .rules import LIMIT\n")
    if layout == "entry point":
        metadata = tmp_path / "src" / "acme-1.dist-info"
        metadata.mkdir()
        (metadata / "METADATA").write_text("Name: acme\nVersion: 1\n")
        (metadata / "entry_points.txt").write_text("[paxos_twisted.applications]\nbooks = acme.ledger.app\n")
    environment = os.environ | ({} if "/" in spec else {"PYTHONPATH": str(tmp_path / "src")})
    output = subprocess.check_output(
        [sys.executable, "-c", PRINT_NAMES, spec], cwd=tmp_path, env=environment, text=True
    )
    assert output.split() == [name, name, "True"]
