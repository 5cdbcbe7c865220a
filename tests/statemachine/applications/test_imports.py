"""A node performs the imports that its application postpones, and does not start without them."""

import sys
from collections.abc import Iterator
from importlib import import_module, invalidate_caches
from itertools import count
from pathlib import Path
from unittest.mock import patch

import pytest
from click.testing import CliRunner

from paxos_twisted.api import Application, command
from paxos_twisted.apps.registry import APPLICATIONS, find_application
from paxos_twisted.cli.main import cli
from paxos_twisted.statemachine.applications.imports import MissingImportError
from paxos_twisted.statemachine.rules import STRICT_FORMAT
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import run
from tests.statemachine.applications.test_application import Replica
from tests.statemachine.helpers import FAILED

NUMBERS = count()

PAYMENTS = """
from paxos_twisted.api import Application, command
lazy from pricing import gross

class Payments(Application):
    @command
    def pay(self, amount: int) -> int:
        return gross(amount)
"""

NEEDED = {
    "lazy": "lazy import feelib\ndef gross(amount):\n    return feelib.add(amount)",
    "lazy by name": "__lazy_modules__ = ['feelib']\nimport feelib\ndef gross(amount):\n    return feelib.add(amount)",
    "lazy name": "lazy from feelib import add as fee\ndef gross(amount):\n    return fee(amount)",
    "submodule": "lazy import json.feelib\ndef gross(amount):\n    return json.feelib.add(amount)",
    "missing name": "def gross(amount):\n    from json import feelib",
    "in a function": "def fee():\n    import feelib\ndef gross(amount):\n    return fee()",
    "any exception": "def gross():\n    try:\n        import feelib\n        feelib.add()\n    except Exception: pass",
    "raises": "def gross(x):\n    try:\n        import feelib\n    except ImportError:\n        raise ValueError",
    "method": "class Fee:\n    def add(self):\n        import feelib\ndef gross(amount):\n    return Fee().add()",
}

NOT_NEEDED = {
    "unused name": "lazy import feelib\ndef gross(amount):\n    return amount",
    "unused function": "def serve():\n    import feelib\ndef gross(amount):\n    return amount",
    "script": "def gross(amount):\n    return amount\nif __name__ == '__main__':\n    import feelib",
    "other branch": "if False:\n    import feelib\ndef gross(amount):\n    return amount or feelib",
    "fallback": "def gross(amount):\n    try:\n        import feelib\n    except Exception:\n        import json",
    "platform": "import sys\ndef gross(amount):\n    if sys.platform == 'win32':\n        import feelib",
    "unused method": "class Fee:\n    def show(self):\n        import feelib\ndef gross(amount):\n    return Fee()",
    "its name": "lazy import feelib\nclass Fee:\n    def show(self):\n        feelib\ndef gross(x):\n    return Fee()",
    "optional": "def gross(amount):\n    try:\n        import feelib\n    except ImportError:\n        return 0",
}


@pytest.fixture(autouse=True)
def _isolate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.syspath_prepend(tmp_path)
    with patch.dict(APPLICATIONS):
        yield
    sys.modules.pop("pricing", None)


def write(directory: Path, pricing: str) -> str:
    (directory / "pricing.py").write_text(pricing)
    source = directory / f"payments_{next(NUMBERS)}.py"  # A process loads each application's module only once.
    source.write_text(PAYMENTS)
    invalidate_caches()
    return str(source)


@pytest.mark.parametrize("name", NEEDED)
def test_missing_module_is_named(tmp_path: Path, name: str) -> None:
    app = find_application(write(tmp_path, NEEDED[name]))
    assert app is not None, "a client needs no such module"
    with pytest.raises(MissingImportError, match=r"pricing\.py:\d+: the application needs `.*feelib"):
        app.resolve_imports()


@pytest.mark.parametrize("name", NOT_NEEDED)
def test_module_that_no_command_needs_may_be_missing(tmp_path: Path, name: str) -> None:
    find_application(write(tmp_path, NOT_NEEDED[name])).resolve_imports()
    assert "pricing" in sys.modules


def test_upgrade_check_reports_it(tmp_path: Path) -> None:
    result = CliRunner().invoke(cli, ["upgrade", "check", Path(write(tmp_path, NEEDED["lazy"])).stem])
    assert result.exit_code == 1
    assert "No module named 'feelib'" in result.output


@pytest.mark.integration
def test_node_refuses_to_start(tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path, nodes=1, application=find_application(write(tmp_path, NEEDED["lazy"])).name)
    result = run("paxosnode", "--config", cluster.config_path, "--node-id", 1)
    assert result.returncode != 0
    assert "No module named 'feelib'" in result.stdout + result.stderr
    assert "Traceback" not in result.stdout + result.stderr


class Plugins(Application):
    @command
    def load(self) -> None:
        import_module("feelib")


def test_import_that_fails_later_stops_the_node_except_in_format_9() -> None:
    replica = Replica(Plugins)
    replica.state.application.format = STRICT_FORMAT
    assert replica.call(Plugins.load) == FAILED
    with pytest.raises(ModuleNotFoundError):
        Replica(Plugins).call(Plugins.load)
