"""Tests for auditing, and for authorization on a node that is recovering or has been removed."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from paxos_twisted.common.principal import Principal
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.replica.log_tail import LogTail
from paxos_twisted.server.web.audit import AuditLog
from paxos_twisted.server.web.authorization import ARCHIVE_GRACE_MS, Authorizer
from paxos_twisted.server.web.http import AdminRequestError
from paxos_twisted.statemachine.users import UserTable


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
