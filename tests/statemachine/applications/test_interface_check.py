"""Tests that a direct subclass of `StateMachine` is refused if it uses an optional interface without inheriting it."""

import re
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.apps.registry import find_application
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted.statemachine.optional import Redacts

SOURCE = """
import msgspec
from paxos_twisted.apps.kv.state_machine import KeyValueStore
from paxos_twisted.statemachine import optional
from paxos_twisted.statemachine.state_machine import StateMachine

class Visit(msgspec.Struct, tag=True):
    time_ms: int = 0

class Hiding:
    def result_permissions(self, op): return [*super().result_permissions(op), "secrets"]
    def redact(self, op, result): return super().redact(op, result)

class Visits({bases}):
    op_type = result_type = Visit
    def apply(self, op, client): return Visit(op.time_ms)
    {member}
"""

NUMBERS = count()


@pytest.fixture
def load(tmp_path: Path) -> Any:
    def load(bases: str, member: str, suffix: str = "") -> Any:
        path = tmp_path / str(number := next(NUMBERS)) / f"checked_visits_{number}.py"
        path.parent.mkdir()
        path.write_text(SOURCE.format(bases=bases, member=member) + suffix)
        return find_application(str(path)).state_machine()

    return load


@pytest.mark.parametrize(
    ("member", "interface"),
    [
        ("uses_time = True", "Timestamped"),
        ("def __init__(self): self.uses_time = True", "Timestamped"),
        ("requires_leader = property(lambda self: True)", "RequiresLeader"),
        ("has_exact_quota = requires_leader = True", "HasExactQuota, RequiresLeader"),
        ("has_watches = True", "Watchable"),
        ("has_deadlines = True\n    def due_operations(self, now_ms): return ()", "HasDeadlines"),
        ("def redact(self, op, result): pass\n    def result_permissions(self, op): return ()", "Redacts"),
        ("def retain_result(self, result): pass", "TrimsResults"),
        ("def attach_users(self, users): pass", "ChecksUsers"),
        ("def on_recovery(self, time_ms): pass", "Recoverable"),
        ("def on_upgrade(self, previous_version): pass", "Upgradable"),
        ("def name_user(self): return self.get_user_name(1)", "Hosted"),
        ("def __init__(self): self.extra_cost += 1", "Metered"),
        ("def now(self): return self.local_clock()", "UsesLocalClock"),
    ],
)
def test_member_without_its_interface_is_refused_with_an_edit_that_works(
    load: Any, member: str, interface: str
) -> None:
    with pytest.raises(ValueError, match=f"must inherit from {interface}\\."):
        load("StateMachine", member)
    load(re.sub(r"(\w+)", r"optional.\1", interface), member)


@pytest.mark.parametrize("base", ["StateMachine", "KeyValueStore"])
def test_mixin_counts_and_can_call_the_interface(load: Any, base: str) -> None:
    with pytest.raises(ValueError, match="uses result_permissions, redact, so it must inherit from Redacts"):
        load(f"Hiding, {base}", "")
    application = load("Hiding, optional.Redacts", "")
    assert isinstance(application, Redacts)
    assert (application.result_permissions(None), application.redact(None, 5)) == (["secrets"], 5)


def test_earlier_version_is_checked_too(load: Any) -> None:
    second = "class VisitsV2(Visits, optional.Upgradable, optional.Timestamped):\n    version = 2\n"
    with pytest.raises(ValueError, match="class Visits uses uses_time"):
        load("StateMachine", "uses_time = True", second)


def test_time_of_a_class_that_never_got_one_must_stay_zero(load: Any) -> None:
    member = "def now(self): return self.time_ms"
    with pytest.raises(ValueError, match="define `time_ms = 0`"):
        load("StateMachine", member)
    assert load("StateMachine", f"{member}\n    time_ms = 0").now() == 0


@pytest.mark.parametrize("member", ["", "uses_time = False", "def set_time(self): self.time_ms = 1"])
def test_class_that_needs_no_interface_is_accepted(load: Any, member: str) -> None:
    assert load("StateMachine", member).version == 1


def test_added_interface_can_be_declared_harmless(load: Any) -> None:
    recorded = get_installed_versions(load("StateMachine", "")).newest
    problem = get_installed_versions(load("optional.Metered", "")).describe_incompatibility(recorded)
    (declaration,) = re.findall("`(harmless_edits.*?)`", problem)
    assert not get_installed_versions(load("optional.Metered", declaration)).describe_incompatibility(recorded)
