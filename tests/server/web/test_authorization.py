"""Tests for auditing, and for authorization on a node that is behind, is recovering or has been removed."""

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone
from twisted.logger import capturedLogs
from twisted.python.failure import Failure

from paxos_twisted.common.limits import HTTP_CONNECTIONS_MAX
from paxos_twisted.common.principal import Principal
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.protocol.command import MemberInfo, UserChange
from paxos_twisted.replica.catch_up.log_tail import LogTail
from paxos_twisted.security.tls_contexts import ANONYMOUS
from paxos_twisted.server.web.audit import AuditLog
from paxos_twisted.server.web.authorization import ARCHIVE_GRACE_MS, Authorizer
from paxos_twisted.server.web.http import AccessPolicy, SiteInfo, make_site
from paxos_twisted.server.web.responses import AdminRequestError
from paxos_twisted.statemachine.users import UserTable
from tests.server.helpers import ServerHarness
from tests.server.web.test_http import FakeNode, parse_response


def test_removed_node_serves_archivers_only_during_grace_period(monkeypatch: pytest.MonkeyPatch) -> None:
    components, ann = Mock(), Principal("demo", "user", "ann")
    components.driver.status.metadata = NodeMetadata(fence_reason="removed from the cluster")
    tail = components.driver.tail = LogTail(NO_SLOT, Mock(), Mock())
    tail.add(0, Mock(slot=0, count=1, body=b"reconfiguration"))
    tail.closed_logs = tail.close_epoch(Slot(0), Slot(0))
    authorizer = Authorizer(lambda: components, Mock(), UserTable)
    monkeypatch.setattr("time.monotonic_ns", lambda: ARCHIVE_GRACE_MS * 1_000_000)
    authorizer.check(ann, "", "archive")
    monkeypatch.setattr("time.monotonic_ns", lambda: 2 * ARCHIVE_GRACE_MS * 1_000_000)
    with pytest.raises(AdminRequestError, match="is no longer a member"):
        authorizer.check(ann, "", "archive")


def test_node_that_missed_its_removal_rejects_old_members() -> None:
    components, peer = Mock(), Principal("demo", "node", "2")
    members = tuple(MemberInfo(NodeId(node), "", "", f"disk {node}") for node in (1, 2, 3))
    status = components.driver.status
    status.metadata = NodeMetadata(fence_reason="removed from the cluster", members=members)
    authorizer = Authorizer(lambda: components, Mock(), UserTable)
    status.storage_id = "disk 4"  # Not in the list, so the node has applied its own removal.
    authorizer.check(peer, "", "backup")
    status.storage_id = "disk 1"
    with pytest.raises(AdminRequestError, match="is no longer a member"):
        authorizer.check(peer, "", "backup")


def test_users_are_rejected_during_recovery() -> None:
    authorizer = Authorizer(lambda: None, Mock(), UserTable)
    authorizer.check(Principal("demo", "user", "operator"), "", "read")
    authorizer.check(Principal("demo", "user", "prometheus"), "", "read")
    for name, action in ("ann", "read"), ("prometheus", "backup"):
        with pytest.raises(AdminRequestError, match="recovering its log") as raised:
            authorizer.check(Principal("demo", "user", name), "", action)
        assert raised.value.code == 503


@pytest.mark.parametrize(
    ("action", "params", "expected"),
    [
        ("handover", {}, ["handover"]),
        ("users", {"token_hash": "secret", "kind": "token", "name": "bob"}, ['users kind="token" name="bob"']),
        ("users", {}, []),
        ("archive", {"slot": 7}, []),
    ],
)
def test_changes_are_audited_without_secrets(tmp_path: Path, action: str, params: dict, expected: list[str]) -> None:
    audit_log, ann = AuditLog(tmp_path), Principal("demo", "user", "ann")
    Authorizer(lambda: None, audit_log, UserTable).record(ann, "", "::1", action, params, "done")
    assert [entry.request for entry in audit_log.accepted] == expected


class LaggingNode(FakeNode):
    """An HTTP site whose node has not applied all writes until `is_current` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.is_current = False
        self.audit_log = Mock()
        self.clients = ServerHarness().clients
        self.clients.availability.start_barrier = lambda: lambda: self.is_current
        components = Mock(clients=self.clients)
        components.driver.status.metadata.fence_reason = ""
        self._site = make_site(
            self.clock,
            SiteInfo("", ""),
            self,
            Mock(),
            {"snapshot": self._handle_admin},
            access=AccessPolicy(True, False, Authorizer(lambda: components, self.audit_log, UserTable)),
            on_rejection=Mock(),
        )

    def send(self, user: str | None, path: str = "/admin/snapshot") -> tuple[Any, Any]:
        protocol, transport = self.connect(self._site)
        transport.principal = Principal("demo", "user", user, 5) if user else ANONYMOUS
        method = "POST" if path.startswith("/admin/") else "GET"
        protocol.dataReceived(f"{method} {path} HTTP/1.1\r\nContent-Type: application/json\r\n\r\n".encode())
        return protocol, transport


@pytest.mark.parametrize("path", ["/status", "/admin/snapshot"])
@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize(
    ("is_current", "is_granted", "code"), [(True, True, 200), (True, False, 403), (False, False, 503)]
)
def test_request_is_denied_only_from_current_state(
    path: str, is_known: bool, is_current: bool, is_granted: bool, code: int
) -> None:
    node = LaggingNode()
    if is_known:
        node.clients.users.apply(UserChange("", 1, "set", "ann"))
    _, transport = node.send("ann", path)
    if is_granted:
        node.clients.users.apply(UserChange("", 2, "set", "ann", permissions=("all",)))
    node.is_current = is_current
    node.clock.pump([0.1] * 30)
    assert parse_response(transport.value()).code == code
    assert transport.is_authenticated is (code == 200)
    assert len(node.admin_requests) == (is_granted and path != "/status")
    assert sum(node.clients.connections.rejection_counts.values()) == (not is_known and not is_granted)


def test_request_without_credentials_is_denied_immediately() -> None:
    _, transport = LaggingNode().send(None)
    assert parse_response(transport.value()).code == 403


def test_pending_denials_are_bounded_and_do_not_evict_authorized_requests() -> None:
    node = LaggingNode()
    node.result = Deferred()
    _, operator = node.send("operator")
    for _ in range(2 * HTTP_CONNECTIONS_MAX):
        node.send("stranger")
    node.clock.advance(0.1)
    assert not operator.aborted
    assert len(node.clock.getDelayedCalls()) < HTTP_CONNECTIONS_MAX


def test_disconnecting_does_not_hide_a_denial_from_the_audit_log() -> None:
    node = LaggingNode()
    node.clients.users.apply(UserChange("", 1, "set", "ann"))
    protocol, _ = node.send("ann")
    with capturedLogs() as events:
        protocol.connectionLost(Failure(ConnectionDone()))
        node.clock.pump([0.1] * 30)
    assert not [event for event in events if "log_failure" in event]
    node.audit_log.add.assert_called_once()


def test_unknown_user_name_is_not_audited_after_a_timeout(tmp_path: Path) -> None:
    authorizer = Authorizer(lambda: None, AuditLog(tmp_path), UserTable)
    assert authorizer._select_params({"kind": "delete", "name": "hunter2"}, "unknown") == {"kind": "delete"}
