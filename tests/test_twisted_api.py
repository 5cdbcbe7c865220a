"""Checks that the repository uses only Twisted's public API."""

import re
from pathlib import Path

import pytest
import twisted

ROOT = Path(__file__).parents[1]
SOURCE_DIRS = ("paxos_twisted", "client", "lab", "benchmarks", "examples", "tests")
TWISTED_PACKAGES = ("application", "internet", "logger", "protocols", "python", "web")

DEFINITION = re.compile(r"(?:def |class |self\.|\n +)(_[a-zA-Z]\w*)")
OWN_DEFINITION = re.compile(r"(?:def |class )(_\w+)|(?:self\.|\n *)(_\w+)(?::|(?:, [\w.]+)* = )")
STANDARD_LIBRARY_NAMES = {"_replace", "_asdict", "_fields", "_exit", "_getframe"}


@pytest.fixture(scope="module")
def twisted_names() -> set[str]:
    """Return the private names that Twisted defines."""
    files = [file for name in TWISTED_PACKAGES for file in (Path(twisted.__file__).parent / name).glob("*.py")]
    return {name for file in files for name in DEFINITION.findall(file.read_text())} - STANDARD_LIBRARY_NAMES


def find_private_uses(source: str, forbidden: set[str]) -> list[str]:
    """Return the private Twisted imports in `source`, and the `forbidden` names that it uses or overrides."""
    names = re.findall(r"""(?:\.|def |attr\([\w.]+, ")(_\w+)""", source)
    uses = [name for name in names if name in forbidden]
    for statement in re.findall(r"(?:from|import) twisted\b[\w. ,]*(?:\([^)]*\))?", source):
        uses += re.findall(r"\b_[a-zA-Z]\w*", statement)
    return uses


@pytest.mark.parametrize(
    "source",
    [
        "size = self._tempDataLen",
        "reactor._poller.close()",
        "def _makeTransport(self): ...",
        'getattr(transport, "_aborting")',
        "from twisted.internet._sslverify import ClientTLSOptions",
        "from twisted.internet.endpoints import (\n    _WrappingFactory,\n)",
    ],
)
def test_private_use_is_detected(source: str, twisted_names: set[str]) -> None:
    assert find_private_uses(source, twisted_names)


def test_no_private_twisted_name_is_used(twisted_names: set[str]) -> None:
    """Match by name, since transports are untyped. A lowercase name that this project also defines is ambiguous."""
    files = [file for name in SOURCE_DIRS for file in (ROOT / name).rglob("*.py") if file != Path(__file__)]
    sources = {str(file.relative_to(ROOT)): file.read_text() for file in files}
    own_names = {"".join(groups) for source in sources.values() for groups in OWN_DEFINITION.findall(source)}
    forbidden = twisted_names - {name for name in own_names if name.islower()}
    uses = {
        file: names
        for file, source in sources.items()
        if "twisted" in source and (names := find_private_uses(source, forbidden))
    }
    assert not uses
