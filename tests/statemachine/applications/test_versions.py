"""Tests for application versions and the fingerprints of their code."""

import importlib
import re
import sys
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.apps.kv.state_machine import Get, KeyValueStore, Put, Stored
from paxos_twisted.cli.member_statuses import find_application_upgrade as _find_application_upgrade
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.client import encode_request_batch
from paxos_twisted.protocol.command import ApplicationVersion
from paxos_twisted.server.clients.codec import RequestCodec
from paxos_twisted.server.web.admin_api import _choose_application_version
from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
from paxos_twisted.statemachine.applications.fingerprint import read_code
from paxos_twisted.statemachine.applications.versions import InstalledVersions, check_version_history
from paxos_twisted.statemachine.optional import Upgradable
from tests.statemachine.helpers import OLD_FORMAT
from tests.versioned_application import EDITED_VERSION_1, VERSION_1, VERSION_2

Install = Callable[..., tuple[InstalledVersions, Any]]


@pytest.fixture
def install(tmp_path: Path) -> Install:
    """Return a function that loads an application from a new directory, and returns its versions and newest class."""
    directories = (tmp_path / str(index) for index in count())

    def load(source: str, helper: str = "") -> tuple[InstalledVersions, Any]:
        directory = next(directories)
        (directory / "rules").mkdir(parents=True)
        (directory / "rules" / "fees.py").write_text(helper)
        (directory / "sample_app.py").write_text(source)
        with pytest.MonkeyPatch.context() as patch:
            patch.syspath_prepend(directory)
            try:
                module = importlib.import_module("sample_app")
                newest = get_state_machine_class(getattr(module, "TallyV2", module.Tally))
                newest.name = "tally"
                return InstalledVersions(newest), newest
            finally:
                for name in ("sample_app", "rules", "rules.fees"):
                    sys.modules.pop(name, None)

    return load


@pytest.mark.parametrize(
    ("source", "problem"),
    [
        pytest.param(VERSION_2, "^$", id="new version"),
        pytest.param(VERSION_1.replace('"', "'").replace("+ amount", "+ (  # Note\namount)"), "^$", id="formatting"),
        pytest.param(VERSION_1.replace("(Application):", '(Application):\n    """Doc."""'), "^$", id="docstring"),
        pytest.param(f"import os\n{VERSION_1}X = 1\nif __name__ == '__main__': print(X)", "^$", id="unrelated code"),
        pytest.param(EDITED_VERSION_1, "was edited", id="rule"),
        pytest.param(VERSION_1.replace("amount: int", "amount: int = 1"), "never a harmless edit", id="signature"),
        pytest.param(VERSION_1 + "Tally.on_import = print", "was edited", id="patched"),
        pytest.param(VERSION_2.replace("version = 2", ""), "never a harmless edit", id="subclass without version"),
        pytest.param(VERSION_2.replace(VERSION_1, EDITED_VERSION_1), "was edited", id="old rule edited too"),
        pytest.param(EDITED_VERSION_1 + "    version = 2", "no longer contains", id="old rule not kept"),
    ],
)
def test_only_unchanged_rules_may_replay_a_log(install: Install, source: str, problem: str) -> None:
    recorded = install(VERSION_1)[0].newest
    assert re.search(problem, install(source)[0].describe_incompatibility(recorded))


@pytest.mark.parametrize(
    ("statement", "call"),
    [
        ("from rules.fees import fee", "fee"),
        ("from rules.fees import *", "fee"),
        ("from rules import fees", "fees.fee"),
        ("import rules.fees", "rules.fees.fee"),
        ("import rules.fees as other", "other.fee"),
        ("def late():\n from rules.fees import fee\n return fee()", "late"),
    ],
)
def test_fingerprint_covers_used_parts_of_helper_modules(install: Install, statement: str, call: str) -> None:
    source = f"{statement}\n" + VERSION_1.replace("+ amount", f"+ {call}()")
    helper = "RATES = [1]\ndef fee(): return RATES[-1]\n"
    recorded = install(source, helper)[0].newest
    assert install(source, helper + "def unused(): pass")[0].newest == recorded
    for edited in helper.replace("[1]", "[2]"), helper + "RATES.append(2)", helper + "@RATES.append\ndef rate(): pass":
        assert install(source, edited)[0].newest != recorded


def test_suggested_declaration_accepts_exactly_one_edit(install: Install) -> None:
    recorded = install(VERSION_1)[0].newest
    renamed = VERSION_1.replace("self.accounts", "self.sums")
    (declaration,) = re.findall("`(harmless_edits.*?)`", install(renamed)[0].describe_incompatibility(recorded))
    declared = f"{renamed}    {declaration}"
    assert not install(declared)[0].describe_incompatibility(recorded)
    assert install(declared.replace("+ amount", "- amount"))[0].describe_incompatibility(recorded)


ALIASED = (
    f"type Name = str\ntype Spare = list[Other]\nclass Other: pass\n{VERSION_1.replace('name: str', 'name: Name')}"
)
ALIASED_IN_0_6_0 = ApplicationVersion(1, "15eaf5c7c45da721")


@pytest.mark.parametrize(
    ("source", "is_accepted"),
    [
        pytest.param(ALIASED, True, id="unchanged"),
        pytest.param(f"type A = int\n{ALIASED}type B = A\nclass New: pass\ntype C = New", True, id="around it"),
        pytest.param(ALIASED + "".join(f"type A{index} = int\n" for index in range(20)), True, id="many"),
        pytest.param(ALIASED.replace("Name = str", "Name = (str | str)"), False, id="used alias edited"),
        pytest.param(f"type Table = int\n{ALIASED}", False, id="used name hidden"),
        pytest.param(ALIASED.replace("+ amount", "- amount") + "type A = int", False, id="rule edited too"),
    ],
)
def test_unused_type_alias_is_no_edit(install: Install, source: str, is_accepted: bool) -> None:
    installed = install(ALIASED)[0]
    assert ALIASED_IN_0_6_0 in installed.supported
    code = install(source)[0]
    for fingerprint in ALIASED_IN_0_6_0.fingerprint, installed.newest.fingerprint:
        assert (code.describe_incompatibility(ApplicationVersion(1, fingerprint)) == "") == is_accepted


def test_new_cluster_does_not_record_unused_type_aliases(install: Install) -> None:
    assert install(f"type Spare = int\n{VERSION_1}")[0].newest == install(VERSION_1)[0].newest


def test_edit_that_was_declared_under_0_6_0_stays_harmless(install: Install) -> None:
    declared = f"{ALIASED}    harmless_edits = { {'0' * 16: ALIASED_IN_0_6_0.fingerprint} }\ntype A = int"
    assert install(declared)[0].describe_incompatibility(ApplicationVersion(1, "0" * 16)) == ""


def test_fingerprint_is_stable_across_releases_and_python_versions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = """
from paxos_twisted.api import Application
class Tally(Application):
    def apply(self, op, client=None, *rest):
        match op:
            case [first, *_] if first > 1.5: return f"a{op!r:>{client}}" "é" f"{first=}"
        return {key: lambda: b"x" for key in op[1:]}
"""
    (tmp_path / "stable_app.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    assert read_code(type("Tally", (), {"__module__": "stable_app"})).fingerprint == "62a8f81ee866004a"


@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        ("amount: int, fee", "fee", "must keep the parameters"),
        ("fee: int = 1", "fee: int", "give new ones a default"),
        ("type.\n\n    @command", "type.\n\n    @query", "cannot change whether a method is a query"),
        ("super().__init__()", "self.accounts = Table('accounts', int, Account)", "tables"),
        ("version = 2", "version = 0", "at least 1"),
    ],
)
def test_incompatible_version_is_rejected(install: Install, old: str, new: str, problem: str) -> None:
    with pytest.raises((TypeError, ValueError), match=problem):
        check_version_history(install(VERSION_2.replace(old, new))[1])


@pytest.mark.parametrize(
    ("attribute", "value", "problem"),
    [
        ("op_type", Get, "operation types"),
        ("result_type", Stored, "result types"),
        ("read_types", (Put,), "read types"),
    ],
)
def test_version_must_keep_its_message_types(attribute: str, value: Any, problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        check_version_history(type("StoreV2", (KeyValueStore, Upgradable), {"version": 2, attribute: value}))


def test_unknown_operation_does_not_affect_the_rest_of_its_frame(install: Install) -> None:
    codec = RequestCodec(install(VERSION_1)[1](), supports_read_index=True)
    ops = [["add", "a", 1], ["fees", "a"], ["add", "a", 2]]
    frame = encode_request_batch([msgspec.msgpack.encode([1, 7, -1, seq, 1, op]) for seq, op in enumerate(ops, 1)])
    unknown, remainder = codec.remove_unsupported_calls(frame)
    assert [call.seq for call, _ in unknown] == [2]
    assert [command.op.amount for command in codec.decode(remainder).commands] == [1, 2]


HOLDER = """
from paxos_twisted.api import Application, Table, command

class Slots:
    __slots__ = ("table",)
    def __init__(self, table): self.table = table

class Plain:
    def __init__(self, table): self.table = table

class Tally(Application):
    def __init__(self):
        self.holder = HOLD(Table("accounts", str, int))

    @command
    def ping(self) -> None: pass
"""


@pytest.mark.parametrize(
    ("before", "after", "format_version", "is_refused"),
    [
        pytest.param("", "Plain", OLD_FORMAT, True, id="into a helper"),
        pytest.param("", "(lambda table: [table])", OLD_FORMAT, True, id="into a list"),
        pytest.param("Slots", "Plain", OLD_FORMAT, True, id="into another helper"),
        pytest.param("Slots", "Slots", OLD_FORMAT, False, id="where the previous release overlooked it"),
        pytest.param("", "Plain", LATEST_FORMAT, False, id="after finalizing"),
    ],
)
def test_harmless_edit_cannot_move_a_table_out_of_the_replicated_state(
    install: Install, before: str, after: str, format_version: int, is_refused: bool
) -> None:
    installed, _ = install(HOLDER.replace("HOLD", before))
    recorded = installed.add_schema(installed.newest, format_version)
    edited = HOLDER.replace("HOLD", after).replace("pass", "return")
    fingerprint = install(edited)[0].newest.fingerprint
    declared, _ = install(f"{edited}    harmless_edits = { {recorded.fingerprint: fingerprint} }")
    problem = declared.describe_incompatibility(recorded)
    assert "keeps a table in holder" in problem if is_refused else problem == ""


def test_finalized_cluster_can_switch_to_an_edited_version_with_a_table_in_a_helper(install: Install) -> None:
    source = HOLDER.replace("HOLD", "Plain") + "\nclass TallyV2(Tally):\n    version = 2\n"
    requested = install(source)[0].supported[-1]  # What the nodes without the edit report.
    edited = f"{source}    def unused(self): pass\n"
    fingerprint = install(edited)[0].newest.fingerprint
    assert fingerprint != requested.fingerprint
    installed, _ = install(f"{edited}    harmless_edits = { {requested.fingerprint: fingerprint} }")
    state = Mock(installed_versions=installed, application_version=installed.supported[0])
    state.application.format = LATEST_FORMAT
    chosen = _choose_application_version(Mock(state=state), requested, LATEST_FORMAT)
    assert chosen == installed.add_schema(requested, LATEST_FORMAT)


@pytest.mark.parametrize("alias", ["A", "B", "C", "D"])  # Either fingerprint may be the greater one.
def test_upgrade_records_unused_type_aliases_only_for_a_node_of_0_6_0(install: Install, alias: str) -> None:
    installed, _ = install(f"{VERSION_2}type {alias} = int")
    new = Mock(NodeStatus, members=[Mock(node=1), Mock(node=2)], application_version=installed.supported[0])
    new.supported_application_versions = installed.supported
    full = ApplicationVersion(2, installed.code[2].full_fingerprint)
    old = Mock(NodeStatus, supported_application_versions=[full])
    assert _find_application_upgrade(new, {NodeId(1): new, NodeId(2): old}) == full
    chosen = _find_application_upgrade(new, {NodeId(1): new, NodeId(2): new})
    assert chosen == ApplicationVersion(2, install(VERSION_2)[0].newest.fingerprint)
