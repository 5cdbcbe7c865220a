"""Tests for the comparison of an application with its deployed version."""

import re
import sys
from collections.abc import Callable
from importlib import import_module
from itertools import count
from pathlib import Path
from textwrap import indent

import pytest

from paxos_twisted_lab import testing
from tests.versioned_application import VERSION_1, VERSION_2

DEPLOYED = "from pinned_rules import fee\n" + VERSION_1.replace("+ amount", "+ amount - fee()")
RULES = "RATE = 1\ndef fee(): return RATE\n"
UPGRADED = VERSION_2.replace(VERSION_1, DEPLOYED)

Check = Callable[..., str]


@pytest.fixture
def check(tmp_path: Path) -> Check:
    """Return a function that checks some code against a pin, and returns the failure or ""."""
    directories = (tmp_path / str(index) for index in count())

    def run(source: str, pin: str, rules: str = RULES) -> str:
        (directory := next(directories)).mkdir()
        (directory / "pinned.py").write_text(source)
        (directory / "pinned_rules.py").write_text(rules)
        with pytest.MonkeyPatch.context() as patch:
            patch.syspath_prepend(directory)
            try:
                module = import_module("pinned")
                testing.check_deployed(getattr(module, "TallyV2", module.Tally), pin)
            except AssertionError as error:
                return str(error)
            finally:
                del sys.modules["pinned"], sys.modules["pinned_rules"]
        return ""

    return run


@pytest.fixture
def pin(check: Check) -> str:
    return check(DEPLOYED, "").partition("\n\n")[2]


@pytest.mark.parametrize("source", [DEPLOYED, f"# Note\n{DEPLOYED}type Unused = int\n", UPGRADED], ids=range(3))
def test_code_that_the_nodes_accept_passes(check: Check, pin: str, source: str) -> None:
    assert check(source, f"\n{indent(pin, '    ')}\n") == ""


@pytest.mark.parametrize(
    ("source", "rules", "changes"),
    [
        (DEPLOYED.replace("- fee()", "+ fee()"), RULES, ["pinned.Tally.add was changed"]),
        (UPGRADED.replace("- fee()", "+ fee()"), RULES, ["pinned.Tally.add was changed"]),
        (DEPLOYED.replace("total: int", "total: float"), RULES, ["pinned.Account was changed"]),
        (DEPLOYED + "    def other(self): pass\n", RULES, ["pinned.Tally.other was added"]),
        (DEPLOYED + "print(end='')\n", RULES, ["the top-level code of pinned was added"]),
        (DEPLOYED, RULES.replace("1", "2"), ["pinned_rules.RATE was changed"]),
        (DEPLOYED, "def fee(): return 1", ["pinned_rules.RATE was removed", "pinned_rules.fee was changed"]),
    ],
    ids=range(7),
)
def test_edit_is_named(check: Check, pin: str, source: str, rules: str, changes: list[str]) -> None:
    assert check(source, pin, rules).splitlines()[:-1] == changes


def test_declared_edit_passes_but_the_next_one_fails(check: Check, pin: str) -> None:
    edited = DEPLOYED.replace("self.accounts", "self.sums")
    (declaration,) = re.findall("`(harmless_edits.*?)`", check(edited, pin))
    assert check(f"{edited}    {declaration}", pin) == ""
    assert "pinned_rules.RATE was changed" in check(f"{edited}    {declaration}", pin, RULES.replace("1", "2"))


def test_every_pinned_version_is_checked(check: Check) -> None:
    pin = check(UPGRADED, "").partition("\n\n")[2]
    assert check(UPGRADED, pin) == ""
    assert "pinned.TallyV2.add was changed" in check(UPGRADED.replace("amount - fee)", "amount + fee)"), pin)
    assert "Install the newer code" in check(DEPLOYED, pin)


@pytest.mark.parametrize("text", ["", " \n", "TODO", "0123abcd pinned.Tally", "version 1"])
def test_pin_without_a_version_fails(check: Check, text: str) -> None:
    assert re.match("the pin (of Tally is empty|has the invalid line)", check(DEPLOYED, text))


def test_pin_may_be_saved_with_a_bom_and_crlf(check: Check, pin: str) -> None:
    assert check(DEPLOYED, "\N{BYTE ORDER MARK}" + pin.replace("\n", "\r\n")) == ""
