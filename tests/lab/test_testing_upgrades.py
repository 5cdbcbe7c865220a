"""Tests of schemas, upgrade hooks and subscriptions, with the real client in a test cluster."""

import os
import sys
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.api import Application, Table, Topic, Topics, command, query
from paxos_twisted.apps.registry import load_class
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.protocol.command import ApplicationVersion
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted.statemachine.rules import STRICT_FORMAT
from paxos_twisted_client import CompactedError, OutcomeUnknownError, RejectedError
from paxos_twisted_lab import testing
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from tests.statemachine.applications.test_application import Replica
from tests.statemachine.helpers import FAILED, OLD_FORMAT

SOURCE = """
from enum import Enum
from paxos_twisted.api import *

class Kind(Enum):
    ASSET = 1
    DEBT = 2

class Leg(Record):
    cents: int
    memo: str

class Ledger(Application):
    def __init__(self) -> None:
        self.kinds = Table("kinds", str, Kind)
        self.legs = Topic("legs", Leg)

    @command
    def transfer(self, *, source: str, target: str, legs: list[Leg], kind: Kind) -> Leg:
        self.kinds[source] = kind
        self.legs.publish(legs[0])
        return legs[0]

    @command
    def store_value(self, value: int) -> None:
        self.kinds["value"] = value

    @query
    def count(self) -> int:
        return len(Kind)

    @query
    def get(self, name: str) -> Kind:
        return self.kinds[name]
"""

WITH_EQUITY = (
    SOURCE.replace("DEBT = 2", "DEBT = 2\n    EQUITY = 3")
    + """
class LedgerV2(Ledger):
    version = 2
    added_enum_members = (Kind.EQUITY,)
"""
)

Load = Callable[[str], Any]


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Load:
    """Return a function that imports another copy of the module `ledger`, and reads its code."""

    def load_copy(source: str) -> Any:
        directory = tmp_path / str(len(list(tmp_path.iterdir())))
        directory.mkdir()
        (directory / "ledger.py").write_text(source)
        monkeypatch.syspath_prepend(directory)
        monkeypatch.delitem(sys.modules, "ledger", raising=False)
        module: Any = import_module("ledger")
        monkeypatch.setitem(sys.modules, "ledger", module)
        module.app = load_class(getattr(module, "LedgerV2", module.Ledger))
        module.installed = get_installed_versions(module.app.state_machine())
        return module

    return load_copy


def connect_as(cluster: testing.Cluster, module: Any) -> Any:
    """Open a client that has its own copy of the class."""
    cluster._app, own = module.app, cluster._app
    client = cluster.connect()
    cluster._app = own
    return client


def transfer(client: Any, module: Any, kind: str = "ASSET") -> Any:
    leg = module.Leg(**{name: annotation() for name, annotation in module.Leg.__annotations__.items()})
    return client.call(module.Ledger.transfer, source="ann", target="bob", legs=[leg], kind=module.Kind[kind])


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("source: str, target: str", "target: str, source: str", "`target` where the cluster has `source`"),
        ("memo: str", "memo: str\n    note: str", "only the client has `legs.note`"),
        ("memo: str", "note: str", "`legs.note` where the cluster has `legs.memo`"),
        ("cents: int", "cents: float", "`legs.cents` is float in the client, but int"),
        ("ASSET = 1\n    DEBT = 2", "ASSET = 2\n    DEBT = 1", "`kind` has ASSET = 2 in the client"),
    ],
)
def test_client_with_other_types_is_told_which_field_differs(load: Load, old: str, new: str, message: str) -> None:
    edited, original = load(SOURCE.replace(old, new)), load(SOURCE)
    with testing.cluster(original.Ledger, replay=False) as cluster:
        client = connect_as(cluster, edited)
        with pytest.raises(RejectedError, match=message):
            transfer(client, edited)
        assert client.call(edited.Ledger.count) == 2, "other methods still work"
    recorded = original.installed.newest
    declared = f'    harmless_edits = {{"{recorded.fingerprint}": "{edited.installed.newest.fingerprint}"}}\n'
    installed = load(SOURCE.replace(old, new) + declared).installed
    assert "never a harmless edit" in installed.describe_incompatibility(recorded)
    assert not installed.describe_incompatibility(ApplicationVersion(1, recorded.fingerprint)), "declared under 0.5.0"


def test_schema_is_recorded_only_in_the_new_format(load: Load) -> None:
    installed = load(SOURCE).installed
    assert installed.add_schema(installed.newest, LATEST_FORMAT).schema
    assert not installed.add_schema(installed.newest, OLD_FORMAT).schema


def test_subscriber_whose_class_would_truncate_events_is_refused(load: Load) -> None:
    narrow, original = load(SOURCE.replace("    memo: str\n", "")), load(SOURCE)
    with testing.cluster(original.Ledger, replay=False) as cluster:
        transfer(cluster, original)
        with pytest.raises(RejectedError, match="topic legs: only the cluster has `memo`"):
            next(connect_as(cluster, narrow).subscribe("legs"))


def test_new_version_adds_an_enum_member(load: Load) -> None:
    old, new = load(SOURCE), load(WITH_EQUITY)
    assert not new.installed.describe_incompatibility(old.installed.newest)
    with testing.cluster(new.LedgerV2, version=1) as cluster:
        old_client = connect_as(cluster, old)
        assert cluster.call(new.Ledger.count) == 2
        with pytest.raises(RejectedError, match=r"`kind` is Kind\.EQUITY, which belongs to a later version"):
            transfer(cluster, new, "EQUITY")
        cluster.upgrade()
        assert cluster.call(new.Ledger.count) == 3
        transfer(old_client, old)
        assert old_client.call(old.Ledger.get, "ann") is old.Kind.ASSET
        transfer(cluster, new, "EQUITY")
        with pytest.raises((RejectedError, OutcomeUnknownError), match="cannot hold the result: Invalid enum value 3"):
            old_client.call(old.Ledger.get, "ann")


def test_earlier_version_cannot_store_the_value_of_an_added_member(load: Load) -> None:
    new = load(WITH_EQUITY)
    for cls, result in (new.Ledger, FAILED), (new.LedgerV2, None):
        replica = Replica(cls)
        replica.state.application.format = STRICT_FORMAT  # Later formats accept only the member itself.
        assert replica.call(new.Ledger.store_value, 3) == result


def test_node_rejects_only_the_call_with_a_member_that_it_lacks(load: Load) -> None:
    new, old = load(WITH_EQUITY), load(SOURCE)
    with testing.cluster(old.Ledger, replay=False) as cluster:
        client = connect_as(cluster, new)
        with pytest.raises(RejectedError, match="Invalid enum value 3 - at `kind`"):
            transfer(client, new, "EQUITY")
        transfer(client, new)


@dataclass(frozen=True)
class User:
    email: str


@dataclass(frozen=True)
class UserV2(User):
    domain: str = ""


class Users(Application):
    def __init__(self) -> None:
        self.users = Table("users", int, User)
        self.settings = Table("settings", str, int)

    @command
    def register(self, number: int, email: str) -> None:
        self.users[number] = User(email)


class UsersV2(Users):
    version = 2

    def __init__(self) -> None:
        super().__init__()
        self.users_v2 = self.users.extend_rows(UserV2)
        self.by_domain = self.users_v2.add_index("domain")
        self.upgrades = Table("upgrades", int, int)

    def on_upgrade(self) -> None:
        self.upgrades[len(self.upgrades)] = 2
        for number, user in self.users_v2.items():
            self.users_v2[number] = UserV2(user.email, user.email.split("@")[1])

    @query
    def find(self, domain: str) -> tuple[list[int], list[int]]:
        return [number for number, _ in self.by_domain.scan(prefix=domain)], list(self.upgrades.values())


class UsersV3(UsersV2):
    version = 3

    def on_upgrade(self) -> None:
        self.upgrades[len(self.upgrades)] = 3


class UsersWithoutHook(Users):
    version = 2

    def __init__(self) -> None:
        super().__init__()
        self.by_email = Table("by_email", str, int)
        self.by_email.update((user.email, number) for number, user in self.users.items())


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos", "primary-backup"])
def test_each_upgrade_hook_runs_once(engine: str) -> None:
    with testing.cluster(UsersV3, version=1, engine=engine) as cluster:
        cluster.call(Users.register, 7, "ann@example.org")
        cluster.upgrade()
        cluster.kill(1, 2, 3)
        cluster.restart(1, 2, 3)
        assert cluster.call(UsersV3.find, "example.org") == ([7], [2, 3])


def test_new_cluster_runs_all_upgrade_hooks() -> None:
    with testing.cluster(UsersV3) as cluster:
        assert cluster.call(UsersV3.find, "") == ([], [2, 3])


def test_failing_upgrade_hook_fails_the_test() -> None:
    message = r"(?s)\(upgrade\).*IndexError"
    with pytest.raises(InvariantError, match=message), testing.cluster(UsersV2, version=1) as cluster:
        cluster.call(Users.register, 7, "no domain")
        cluster.upgrade()


def test_init_that_expects_the_old_rows_is_refused() -> None:
    with testing.cluster(UsersWithoutHook, version=1) as cluster, pytest.raises(ValueError, match="to on_upgrade"):
        cluster.upgrade()
    installed = get_installed_versions(load_class(UsersWithoutHook).state_machine())
    assert not installed.describe_obstacle(2, 2, LATEST_FORMAT), "a cluster may have run it since 0.5.0"


class Feed(Application):
    def __init__(self) -> None:
        self.news = Topic("news", int, keep=10)
        self.inboxes = Topics("inbox", int, keep=10)

    @command
    def post(self, count: int) -> None:
        for number in range(count):
            self.news.publish(number)

    @command
    def schedule_post(self, count: int) -> None:
        self.context.schedule(self.context.now_ms + 1000, Feed.post_later, count)

    @command(internal=True)
    def post_later(self, count: int) -> None:
        self.inboxes["bob"].publish(0)
        del self.inboxes["bob"]  # New topics now start at position 1.
        for number in range(count):
            self.inboxes["ann"].publish(number)


def test_subscriber_that_would_miss_events_gets_an_error() -> None:
    with testing.cluster(Feed) as cluster:
        cluster.call(Feed.post, 12)
        events, lenient = cluster.subscribe("news"), cluster.connect().subscribe("news", -1, skip_missed=True)
        assert [next(events)[0] for _ in range(10)] == list(range(2, 12))
        assert next(lenient)[0] == 11
        cluster.call(Feed.post, 11)
        with pytest.raises(CompactedError, match="positions 12 to 12"):
            next(events)
        assert next(lenient)[0] == 13


def test_subscriber_of_a_new_topic_gets_an_error_only_if_it_overflows() -> None:
    with testing.cluster(Feed) as cluster:
        cluster.call(Feed.schedule_post, 3)
        assert next(cluster.subscribe("inbox/ann")) == (1, 0)
    with testing.cluster(Feed) as cluster:
        cluster.call(Feed.schedule_post, 11)
        with pytest.raises(CompactedError):
            next(cluster.subscribe("inbox/ann"))


class Ambient(Application):
    def __init__(self) -> None:
        self.rows = Table("rows", str, str)

    @command
    def put(self, what: str) -> None:
        letters = set("abcdefghijklmnopqrstuvwxyz")
        if what == "set":
            self.rows[what] = "".join(letters)
        elif what == "zone":
            self.rows[what] = str(datetime.fromtimestamp(0))
        elif what == "directory":
            self.rows[what] = os.getcwd()
        else:
            self.rows.update(dict.fromkeys(letters, ""))


@pytest.mark.parametrize("what", ["set", "zone", "directory"])
def test_dependence_on_the_process_names_the_first_command_that_differs(what: str) -> None:
    message = rf"(?s)put what='{what}', has other effects in another process: the row .* here, but the row"
    with pytest.raises(InvariantError, match=message), testing.cluster(Ambient) as cluster:
        cluster.call(Ambient.put, "the order of the writes does not matter")
        cluster.call(Ambient.put, what)


def test_class_that_cannot_be_imported_gets_a_warning() -> None:
    class Local(Ambient):
        pass

    with pytest.warns(UserWarning, match="cannot import it: .* inside a function"), testing.cluster(Local) as cluster:
        cluster.call(Ambient.put, "set")
