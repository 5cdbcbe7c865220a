"""Tests that a direct subclass of `StateMachine`, as it was written for version 0.5.0, runs without an edit."""

from abc import ABC
from collections.abc import Sequence
from typing import Any

import msgspec

from paxos_twisted.api import Table
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.apps.etcd.state_machine import Etcd
from paxos_twisted.apps.kv.state_machine import KeyValueStore
from paxos_twisted.protocol.command import TimedCommand, UserChange
from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
from paxos_twisted.statemachine.applications.versions import check_version_history, get_installed_versions
from paxos_twisted.statemachine.optional import (
    HasExactQuota,
    Recoverable,
    Redacts,
    RequiresLeader,
    Timestamped,
    Upgradable,
    has_deadlines,
)
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.users import extract_user_id, make_session_id


class Visit(msgspec.Struct, tag=True):
    pass


class Receipt(msgspec.Struct):
    user: str
    time_ms: int
    secret: str


class Plain(StateMachine):
    name = "visits"
    op_type = Visit
    result_type = Receipt

    def __init__(self) -> None:
        self.visits = Table("visits", str, int)

    def apply(self: Any, op: Any, client: int) -> Any:
        self.extra_cost += int(self.local_clock()) + 1
        self.visits["last"] = self.time_ms
        return Receipt(self.get_user_name(extract_user_id(client)), self.time_ms, "secret")

    def required_permissions(self, op: Any) -> Sequence[str]:
        return ()


class Guarded(Plain):
    version = 2
    has_exact_quota = requires_leader = has_deadlines = True

    def __init__(self) -> None:
        super().__init__()
        self.uses_time = True

    def result_permissions(self, op: Any) -> Sequence[str]:
        return ("secrets",)

    def redact(self, op: Any, result: Any) -> Any:
        return Receipt(result.user, result.time_ms, "")


def visit_as_ann(application: StateMachine) -> Any:
    state = ReplicatedState(application, 10**6)
    visit = TimedCommand(make_session_id(1, 1), -1, 1, 1, Visit(), 1000)
    return state.apply(state.applied + 1, [UserChange("", 0, "set", "ann", ()), visit])[1]


def test_class_keeps_the_members_that_it_reads_and_overrides() -> None:
    application = get_state_machine_class(Guarded)()
    assert visit_as_ann(application) == Receipt("ann", 1000, "")
    assert isinstance(application, HasExactQuota)
    assert has_deadlines(application)


def test_earlier_version_keeps_its_own_behavior_and_can_be_succeeded() -> None:
    check_version_history(get_state_machine_class(Guarded))
    first = Plain()
    assert not isinstance(first, RequiresLeader | Timestamped)
    assert not has_deadlines(first)
    assert visit_as_ann(first) == Receipt("ann", 0, "secret")
    installed = get_installed_versions(Guarded())
    assert next(iter(installed.switch(first, installed.newest).tables()))["last"] == 0


def test_later_version_may_name_interfaces_in_any_order() -> None:
    class First(StateMachine):
        op_type = result_type = Visit

        def apply(self, op: Any, client: int) -> Any:
            return op

    class Second(First, Upgradable, Recoverable, Timestamped):
        version = 2

    check_version_history(get_state_machine_class(Second))
    assert all(issubclass(Second, base) for base in (Upgradable, Recoverable, Timestamped, Redacts))


def test_base_classes_and_mixins_keep_their_precedence() -> None:
    class Template(StateMachine):
        op_type = Visit
        result_type = Receipt

        def __init__(self: Any) -> None:
            self.secret = self.SECRET  # Only a subclass can be instantiated.

        def apply(self, op: Any, client: int) -> Any:
            return Receipt("", 0, self.secret)

        def required_permissions(self, op: Any) -> Sequence[str]:
            return ()

    class Middle(Template, ABC):
        pass

    class Hiding(StateMachine):
        result_permissions = Guarded.result_permissions
        redact = Guarded.redact

    class Complete(Middle, Hiding):
        SECRET = "secret"

    assert visit_as_ann(get_state_machine_class(Complete)()) == Receipt("", 0, "")


def test_subclass_of_a_built_in_state_machine_gets_the_other_interfaces() -> None:
    for builtin in Bank, Etcd, KeyValueStore:
        custom = get_state_machine_class(type("Custom", (builtin,), {"__module__": __name__, "uses_time": True}))()
        assert isinstance(custom, Timestamped)
        assert isinstance(custom, Upgradable)
        assert has_deadlines(custom) == (builtin is Etcd)
