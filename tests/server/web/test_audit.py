"""Tests for audit log persistence and error handling."""

from pathlib import Path

from paxos_twisted.server.web.audit import AUDIT_FILE, ENTRIES_MAX, AuditEntry, AuditLog


def add_entries(audit_log: AuditLog, count: int) -> None:
    for time_ms in range(count):
        for outcome in "done", "permission denied":
            audit_log.add(AuditEntry(time_ms, "ann", "::1", "handover", outcome))
    assert audit_log.save_future is not None
    audit_log.save_future.result()


def test_recent_accepted_requests_are_reloaded(tmp_path: Path) -> None:
    add_entries(AuditLog(tmp_path), ENTRIES_MAX + 5)
    assert [entry.time_ms for entry in AuditLog(tmp_path).accepted] == list(range(5, ENTRIES_MAX + 5))


def test_io_errors_are_not_fatal(tmp_path: Path) -> None:
    (tmp_path / AUDIT_FILE).write_bytes(b"[\xff")
    for directory in tmp_path, tmp_path / "gone":
        audit_log = AuditLog(directory)
        add_entries(audit_log, 1)
        assert len(audit_log.accepted) == 1


def test_request_with_unknown_outcome_is_persisted(tmp_path: Path) -> None:
    audit_log = AuditLog(tmp_path)
    audit_log.add(AuditEntry(0, "ann", "::1", "users", "unknown"))
    add_entries(audit_log, 1)
    assert [entry.outcome for entry in AuditLog(tmp_path).accepted] == ["unknown", "done"]
