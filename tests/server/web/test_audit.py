"""The record of orders outlasts the process, and never ends it."""

from pathlib import Path

from paxos_twisted.server.web.audit import FILE, KEPT_MAX, Audit, Given


def give(audit: Audit, count: int) -> None:
    for number in range(count):
        for outcome in "done", "you may not":
            audit.add(Given(number, "ann", "::1", "handover", outcome))
    assert audit.saved is not None
    audit.saved.result()


def test_the_last_orders_that_were_carried_out_are_read_again(tmp_path: Path) -> None:
    give(Audit(tmp_path), KEPT_MAX + 5)
    assert [given.time_ms for given in Audit(tmp_path).done] == list(range(5, KEPT_MAX + 5))


def test_a_file_that_cannot_be_read_or_written_stops_nothing(tmp_path: Path) -> None:
    (tmp_path / FILE).write_bytes(b"[\xff")
    for folder in tmp_path, tmp_path / "gone":
        audit = Audit(folder)
        give(audit, 1)
        assert len(audit.done) == 1


def test_an_order_that_may_still_be_decided_is_kept_too(tmp_path: Path) -> None:
    audit = Audit(tmp_path)
    audit.add(Given(0, "ann", "::1", "users", "unknown"))
    give(audit, 1)
    assert [given.outcome for given in Audit(tmp_path).done] == ["unknown", "done"]
