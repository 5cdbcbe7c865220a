"""Tests for the format, ordering and error handling of the history writer."""

import io
import json
from errno import ENOSPC
from typing import Any

import pytest

from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.apps.bank.state_machine import DEPOSIT, TRANSFER, BankOp, BankResult
from paxos_twisted.common.types import ClientId
from paxos_twisted_client.core.discovery_log import DiscoveryStep
from paxos_twisted_client.core.session import Outcome, Request
from paxos_twisted_client.history import HistoryWriter
from paxos_twisted_client.limits import HISTORY_BUFFER_BYTES


def make_request(op: BankOp, outcome: Outcome | None = None, **fields: Any) -> Request:
    sample = Request(ClientId(2**62 + 1), 3, op, 100, lambda request: None)
    sample.outcome = outcome
    sample.finished_ns = 250
    for name, value in fields.items():
        setattr(sample, name, value)
    return sample


class KeptFile(io.BytesIO):
    """A file that can still be read after it was closed."""

    def close(self) -> None:
        pass


def capture_entry(write: Any) -> dict[str, Any]:
    file = KeptFile()
    writer = HistoryWriter(file, BANK_CLI)
    write(writer)
    writer.close()
    (line,) = file.getvalue().splitlines()
    entry: dict[str, Any] = json.loads(line)
    assert (entry.pop("first"), entry.pop("events")) == (True, 1)
    return entry


DEPOSIT_JSON = {"kind": "deposit", "account": 17, "amount": 100}
REQUEST_FIELDS = {"process": 2, "client": 2**62 + 1, "seq": 3}


@pytest.mark.parametrize(
    ("sample", "expected"),
    [
        pytest.param(
            make_request(BankOp(DEPOSIT, 17, 100)),
            {"type": "invoke", "time": 120, **REQUEST_FIELDS, "op": DEPOSIT_JSON},
            id="invocation",
        ),
        pytest.param(
            make_request(BankOp(DEPOSIT, 17, 100), "ok", result=BankResult(17, 150)),
            {
                "type": "ok",
                "time": 250,
                **REQUEST_FIELDS,
                "op": DEPOSIT_JSON,
                "result": {"account": 17, "balance": 150, "error": None, "to_balance": None},
            },
            id="result",
        ),
        pytest.param(
            make_request(BankOp(TRANSFER, 17, 100, 18), "ok", result=BankResult(17, 50, None, 100)),
            {
                "type": "ok",
                "time": 250,
                **REQUEST_FIELDS,
                "op": {"kind": "transfer", "account": 17, "amount": 100, "to": 18},
                "result": {"account": 17, "balance": 50, "error": None, "to_balance": 100},
            },
            id="transfer",
        ),
        pytest.param(
            make_request(BankOp(DEPOSIT, 17, 100), "ok", result=BankResult(17, 0, "funds")),
            {
                "type": "ok",
                "time": 250,
                **REQUEST_FIELDS,
                "op": DEPOSIT_JSON,
                "result": {"account": 17, "balance": 0, "error": "funds", "to_balance": None},
            },
            id="application error",
        ),
        pytest.param(
            make_request(BankOp(DEPOSIT, 17, 100), "failed", reason="window"),
            {"type": "fail", "time": 250, **REQUEST_FIELDS, "op": DEPOSIT_JSON, "reason": "window"},
            id="not applied",
        ),
        pytest.param(
            make_request(BankOp(DEPOSIT, 17, 100), "unknown", reason="timeout"),
            {"type": "unknown", "time": 250, **REQUEST_FIELDS, "op": DEPOSIT_JSON, "reason": "timeout"},
            id="unknown outcome",
        ),
    ],
)
def test_entry_format(sample: Request, expected: dict[str, Any]) -> None:
    if sample.outcome is None:
        assert capture_entry(lambda writer: writer.record_invocation(2, sample, 120)) == expected
    else:
        assert capture_entry(lambda writer: writer.record_completion(2, sample)) == expected


def test_writes_are_buffered_without_loss() -> None:
    class WriteCountingFile(KeptFile):
        writes = 0

        def write(self, data: Any) -> int:
            self.writes += 1
            return super().write(data)

    file = WriteCountingFile()
    writer = HistoryWriter(file, BANK_CLI)
    sample = make_request(BankOp(DEPOSIT, 17, 100))
    count = 3 * HISTORY_BUFFER_BYTES // 100
    for time in range(count):
        writer.record_invocation(0, sample, time)
    writer.close()
    lines = file.getvalue().splitlines()
    assert [json.loads(line)["time"] for line in lines] == list(range(count))
    assert file.writes <= 5
    marks = [(json.loads(line).get("first"), json.loads(line).get("events")) for line in lines]
    assert marks == [(True, None), *[(None, None)] * (count - 2), (None, count)]


def test_discovery_steps_are_recorded() -> None:
    sample = make_request(BankOp(DEPOSIT, 17, 100), "ok", result=BankResult(17, 150), attempts=2, sent_ns=180)
    steps = [
        DiscoveryStep(110, "left", "10.0.0.1:7101", "closed"),
        DiscoveryStep(111, "dial", "10.0.0.1:7102"),
        DiscoveryStep(130, "pause"),
    ]
    entry = capture_entry(lambda writer: writer.record_completion(2, sample, steps))
    assert (entry["sent"], entry["copies"]) == (180, 2)
    assert entry["steps"] == [
        [110, "left", "10.0.0.1:7101", "closed"],
        [111, "dial", "10.0.0.1:7102", ""],
        [130, "pause", "", ""],
    ]


def test_unsent_request_has_no_send_time() -> None:
    sample = make_request(BankOp(DEPOSIT, 17, 100), "failed", reason="rejected")
    entry = capture_entry(lambda writer: writer.record_completion(2, sample, [DiscoveryStep(110, "pause")]))
    assert "sent" not in entry
    assert len(entry["steps"]) == 1


def test_first_attempt_omits_retry_fields() -> None:
    sample = make_request(BankOp(DEPOSIT, 17, 100), "ok", result=BankResult(17, 150), attempts=1, sent_ns=110)
    assert (
        capture_entry(lambda writer: writer.record_completion(2, sample, []))
        .keys()
        .isdisjoint({"steps", "sent", "copies"})
    )


class FullDisk(io.BytesIO):
    """A file whose writes always fail with `ENOSPC`."""

    def write(self, data: Any) -> int:
        raise OSError(ENOSPC, "No space left on device")


def test_write_error_is_reported_once_without_raising() -> None:
    failures: list[str] = []
    writer = HistoryWriter(FullDisk(), BANK_CLI)
    writer.on_failure = lambda: failures.append(writer.failure)
    sample = make_request(BankOp(DEPOSIT, 17, 100))
    for time in range(2 * HISTORY_BUFFER_BYTES // 100):
        writer.record_invocation(0, sample, time)
    writer.close()
    assert failures == ["No space left on device"]
