"""Tests that the quotas and permissions of a custom application hold."""

from typing import Any

import pytest

from paxos_twisted.api import Application, Table, Topics, command
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.statemachine.applications.permission_templates import PermissionTemplate
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.users import CLUSTER_PERMISSIONS, UserTable, make_session_id
from tests.statemachine.applications.test_application import T0, Replica
from tests.statemachine.helpers import OLD_FORMAT


class Blog(Application):
    def __init__(self) -> None:
        self.articles = Table("articles", str, str)

    @command(permissions="doc {team}/{name}")
    def submit(self, team: str, name: str, text: str) -> None:
        self.articles[name] = text
        self.context.schedule(self.context.now_ms, Blog.publish, name)

    @command(internal=True)
    def publish(self, name: str) -> None:
        self.articles[name] += "!"


def submit_as_ann(format_version: int, team: str) -> tuple[Replica, Any]:
    replica = Replica(Blog)
    replica.state.application.format = format_version
    replica.state.apply(replica.state.applied + 1, [UserChange("", 0, "set", "ann", ("doc red/*",))])  # type: ignore[arg-type]
    op = replica.make_op(Blog.submit, team, "a/b", "x" * 5000)
    return replica, replica.apply(op, client=make_session_id(1, 1))


@pytest.mark.parametrize(("format_version", "is_charged"), [(LATEST_FORMAT, True), (OLD_FORMAT, False)])
def test_rows_count_by_size_and_a_timer_keeps_them_charged(format_version: int, is_charged: bool) -> None:
    replica, _ = submit_as_ann(format_version, "red")
    replica.run_timers(T0)
    assert replica.app.articles["a/b"].endswith("!")
    assert (replica.state.quotas.used_bytes[1] > 5000) == is_charged
    assert (replica.state.application.size() > 5000) == is_charged
    restored = replica.restore().state.application
    restored.format = format_version
    assert restored.size() == replica.state.application.size()


def test_argument_cannot_shift_into_the_next_placeholder() -> None:
    assert submit_as_ann(LATEST_FORMAT, "red/ops")[1].permissions == ("doc red%2Fops/a/b",)
    assert submit_as_ann(LATEST_FORMAT, "red")[1] is None
    assert submit_as_ann(OLD_FORMAT, "red/ops")[1] is None


@pytest.mark.parametrize("text", [*CLUSTER_PERMISSIONS, "{team}", "s{shard}", "a{b}", "doc {team}{name}"])
def test_ambiguous_permission_is_recognized(text: str) -> None:
    assert PermissionTemplate(text).describe_ambiguity()


@pytest.mark.parametrize("text", ["all", "user", "users {name}", "{team}/read", "doc {{}} {name}"])
def test_ordinary_permission_is_accepted(text: str) -> None:
    assert not PermissionTemplate(text).describe_ambiguity()


class Inboxes(Blog):
    def __init__(self) -> None:
        super().__init__()
        self.inboxes = Topics("inboxes", str, permissions="{topic}", prefix="")


def test_cluster_of_the_old_format_may_keep_an_ambiguous_permission() -> None:
    installed = Replica(Inboxes).state.installed_versions
    assert "right over the cluster" in installed.describe_obstacle(1, 1, LATEST_FORMAT)
    assert not installed.describe_obstacle(1, 1, OLD_FORMAT)


@pytest.mark.parametrize(("granted", "is_allowed"), [("users", True), ("all", True), ("*", True), ("user*", False)])
def test_prefix_grants_no_right_over_the_cluster(granted: str, is_allowed: bool) -> None:
    users = UserTable()
    users.apply(UserChange("", 0, "set", "ann", (granted,)))
    assert users.has_cluster_permission(1, "users") == is_allowed


class Chain(Application):
    def __init__(self) -> None:
        self.rows = Table("rows", int, str)

    @command(permissions=())
    def start(self, step: int) -> None:
        self.context.schedule(self.context.now_ms, Chain.tick, 0, step)

    @command(internal=True)
    def tick(self, key: int, step: int) -> None:
        self.rows[key] = "x" * 100_000
        self.context.schedule(self.context.now_ms, Chain.tick, key + step, step)


def test_quota_ends_only_a_chain_of_timers_that_grows() -> None:
    replica = Replica(Chain)
    replica.state = ReplicatedState(type(replica.state.application)(), 10**6, state_quota_mib=2)
    replica.state.apply(0, [UserChange("", 0, "set", "ann", ("post",))])  # type: ignore[arg-type]
    for step in (0, 1):
        replica.apply(replica.make_op(Chain.start, step), client=make_session_id(1, 1 + step))
    for _ in range(40):
        replica.run_timers(T0)
    assert replica.state.application.size() < 2 * 2**20
    assert [failure.phase for failure in replica.state.failures] == ["timer"]
    assert len(replica.state.application.due_operations(T0)) == 1


class SortedCopy(Blog):
    def rebuild_indexes(self) -> None:
        self.by_text = Table("by_text", str, str)


def test_cluster_of_the_old_format_may_keep_a_derived_table() -> None:
    installed = Replica(SortedCopy).state.installed_versions
    assert "add_index" in installed.describe_obstacle(1, 1, LATEST_FORMAT)
    assert not installed.describe_obstacle(1, 1, OLD_FORMAT)
