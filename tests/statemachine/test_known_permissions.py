"""A permission can be granted only if it allows something."""

from typing import Annotated

import pytest

from paxos_twisted.api import Application, Topic, Topics, command, query
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted.statemachine.known_permissions import check_permissions
from paxos_twisted.statemachine.state_machine import StateMachine


class Documents(Application):
    def __init__(self) -> None:
        self.news = Topic("news", str, permissions="listen {topic}")
        self.inboxes = Topics("inboxes", str, permissions="listen {topic}", prefix="inbox/")

    @command(permissions=("doc {team}/{name}", "editor"))
    def edit(self, team: str, name: str) -> None:
        pass

    @query(permissions=("shelf {number} read", "box {box:03}"))
    def browse(self, number: Annotated[int, "a shelf"], box: int) -> int:
        return number


class Documents2(Documents):
    version = 2

    @command(permissions="archivist")
    def archive(self) -> None:
        pass


def is_accepted(application, permission, held=()):
    forms = get_installed_versions(application).list_permission_forms(application.version)
    try:
        check_permissions([permission], forms, held)
    except ValueError:
        return False
    return True


def make(name):
    return get_state_machine_class(Documents)() if name == "custom" else APPLICATIONS[name].state_machine()


KEYS = "read a|write a/*|read *|read my key|read my *|read /service/main/*|read*|r*|write größe"
NOT_KEYS = "raed x|Write x|read  y|read y | read y|read|read |readx|read  *|read\ty|account 1|read,write x"
PERMISSIONS = {
    "bank": ("account 17|account 0|account *|account 1*|acc*", "account|account x|account 017|account 1,2|account x*"),
    "kv": (KEYS, NOT_KEYS),
    "etcd": (KEYS, NOT_KEYS),
    "chat": ("moderator|speak-as Ann Lee|speak-as *|mod*", "auctioneer|speak-as|speak as ann|moderators"),
    "auction": ("auctioneer|speak-as ann", "moderator|auctioneer x|auctioneer *"),
    "custom": (
        "doc red/a|doc red%2Fops/*|doc r*|doc red/a/b|editor|shelf -3 read|shelf 3 *|shelf -*|box 007|listen news"
        "|listen inbox/ann|listen in*",
        "doc red|doc /a|shelf x read|shelf 3|shelf 3 write|shelf 3 w*|listen olds|listen inbox|archivist",
    ),
}


@pytest.mark.parametrize("name", PERMISSIONS)
def test_only_known_permissions_are_accepted(name):
    application = make(name)
    known, unknown = (text.split("|") for text in PERMISSIONS[name])
    known += ["all", "*", "observe", "backup", "members", "users", "settings", "faults", "stop"]
    unknown += ["All", "user*", "observe ", "observe,backup", "admin"]
    assert [each for each in known + unknown if is_accepted(application, each)] == known


def test_permission_that_the_user_has_can_be_kept():
    assert is_accepted(make("kv"), "raed x", held=["raed x"])


def test_permission_of_the_next_version_can_be_granted_before_the_switch():
    installed = get_installed_versions(get_state_machine_class(Documents2)())
    check_permissions(["archivist", "editor"], installed.list_permission_forms(make("custom").version))


def test_state_machine_that_does_not_declare_its_permissions_accepts_any():
    class Vault(Bank):
        def required_permissions(self, op):
            return ["vault"]

    class Plain(StateMachine):
        op_type = result_type = int

        def apply(self, op, client):
            return op

    assert is_accepted(Vault(), "vault")
    assert not is_accepted(Plain(), "vault")


def test_error_gives_the_position_and_the_choices_but_not_the_text():
    """The node logs the error, and a rejected parameter may be a misplaced secret."""
    with pytest.raises(ValueError, match=r"^permission 2 is unknown.* account NUMBER, .*observe") as raised:
        check_permissions(["all", "hunter2"], ["account {number:d}"])
    assert "hunter2" not in str(raised.value)
