"""Tests for recording, reading and writing histories."""

import random
from pathlib import Path

import pytest

from paxos_twisted.apps.bank.model import BankModel
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, BankOp, BankResult
from paxos_twisted.checker.history import HistoryError, read_history, write_history
from tests.checker.histories import BankHistory, OpMix, generate_history

MODEL = BankModel()


def event_line(
    kind: str, time: int, seq: int = 1, *, extra: str = "", op: str = '{"kind":"balance","account":17}'
) -> str:
    return f'{{"type":"{kind}","time":{time},"process":0,"client":5,"seq":{seq},"op":{op}{extra}}}\n'


RESULT_FIELD = ',"result":{"account":17,"balance":0,"error":null,"to_balance":null}'


def read_texts(directory: Path, *texts: str) -> BankHistory:
    paths = []
    for index, text in enumerate(texts):
        path = directory / f"{index}.jsonl"
        path.write_text(text)
        paths.append(path)
    return read_history(paths, MODEL)


class TestReading:
    def test_invocation_and_completion_form_one_operation(self, tmp_path: Path) -> None:
        deposit = '{"kind":"deposit","account":17,"amount":100}'
        history = read_texts(
            tmp_path,
            event_line("invoke", 3, op=deposit)
            + event_line("ok", 9, op=deposit, extra=',"result":{"account":17,"balance":100}'),
        )
        (operation,) = history.operations
        assert operation.op == BankOp(DEPOSIT, 17, 100)
        assert operation.result == BankResult(17, 100)
        assert (operation.call, operation.end, operation.outcome) == (3, 9, "ok")
        assert (operation.call_line, operation.end_line) == (1, 2)
        assert history.events() == [0, -1]

    def test_fail_and_unknown_keep_the_reason(self, tmp_path: Path) -> None:
        history = read_texts(
            tmp_path,
            event_line("invoke", 1, 1)
            + event_line("fail", 2, 1, extra=',"reason":"overloaded"')
            + event_line("invoke", 3, 2)
            + event_line("unknown", 4, 2, extra=',"reason":"timeout"')
            + event_line("invoke", 5, 3),
        )
        assert [(operation.outcome, operation.reason) for operation in history.operations] == [
            ("fail", "overloaded"),
            ("unknown", "timeout"),
            ("open", ""),
        ]
        assert history.events() == [1, 2]

    def test_transfer_includes_destination_account(self, tmp_path: Path) -> None:
        history = read_texts(
            tmp_path, event_line("invoke", 1, op='{"kind":"transfer","account":17,"amount":1,"to":18}')
        )
        assert history.operations[0].op == BankOp(TRANSFER, 17, 1, 18)

    def test_numeric_operation_kind_is_accepted(self, tmp_path: Path) -> None:
        history = read_texts(tmp_path, event_line("invoke", 1, op='{"kind":9,"account":17}'))
        assert history.operations[0].op == BankOp(9, 17)

    def test_blank_lines_are_ignored(self, tmp_path: Path) -> None:
        assert len(read_texts(tmp_path, "\n" + event_line("invoke", 1) + "\n").operations) == 1

    def test_time_client_and_seq_are_optional(self, tmp_path: Path) -> None:
        first = '{"type":"invoke","process":3,"op":{"kind":"balance","account":17}}\n'
        reply = f'{{"type":"ok","process":3{RESULT_FIELD}}}\n'
        history = read_texts(tmp_path, (first + reply) * 2)
        assert [(operation.client, operation.seq, operation.outcome) for operation in history.operations] == [
            (3, 1, "ok"),
            (3, 2, "ok"),
        ]
        assert history.events() == [0, ~0, 1, ~1]
        with pytest.raises(HistoryError, match='merging several files requires a "time"'):
            read_texts(tmp_path, first, first)

    def test_truncated_last_line_is_skipped_with_warning(self, tmp_path: Path) -> None:
        history = read_texts(tmp_path, event_line("invoke", 1) + event_line("ok", 2, extra=RESULT_FIELD)[:40])
        assert history.operations[0].outcome == "open"
        assert history.warnings[0] == f"{tmp_path / '0.jsonl'}:2: skipped truncated last line"

    def test_multiple_files_are_merged(self, tmp_path: Path) -> None:
        first = event_line("invoke", 1) + event_line("ok", 5, extra=RESULT_FIELD)
        second = (event_line("invoke", 3) + event_line("ok", 4, extra=RESULT_FIELD)).replace('"client":5', '"client":6')
        assert read_texts(tmp_path, first, second).events() == [0, 1, -2, -1]

    def test_simultaneous_events_across_files_are_concurrent(self, tmp_path: Path) -> None:
        first = event_line("invoke", 1) + event_line("ok", 5, extra=RESULT_FIELD)
        second = (event_line("invoke", 5) + event_line("ok", 6, extra=RESULT_FIELD)).replace('"client":5', '"client":6')
        assert read_texts(tmp_path, first, second).events() == [0, 1, -1, -2]

    def test_simultaneous_events_within_file_keep_order(self, tmp_path: Path) -> None:
        text = (
            event_line("invoke", 1)
            + event_line("ok", 5, extra=RESULT_FIELD)
            + event_line("invoke", 5, 2)
            + event_line("ok", 6, 2, extra=RESULT_FIELD)
        )
        assert read_texts(tmp_path, text).events() == [0, -1, 1, -2]

    def test_history_round_trips_through_file(self, tmp_path: Path) -> None:
        history = generate_history(
            random.Random(3), operations=200, processes=5, unknown=0.1, fail=0.1, mix=OpMix(accounts=5, amount_max=9)
        )
        path = tmp_path / "history.jsonl"
        path.write_bytes(b"".join(write_history(history, MODEL)))
        reloaded = read_history([path], MODEL)
        assert reloaded.events() == history.events()
        for operation in reloaded.operations:
            operation.call_line = operation.end_line = 0
        assert reloaded.operations == history.operations


MALFORMED = [
    (
        "ok before invoke",
        event_line("ok", 1, extra=RESULT_FIELD),
        "1: request 1 of client 5 completes (ok) but was never invoked",
    ),
    (
        "invoked twice",
        event_line("invoke", 1) + event_line("invoke", 2),
        "2: request 1 of client 5 is invoked twice, first in line 1",
    ),
    (
        "completed twice",
        event_line("invoke", 1) + event_line("ok", 2, extra=RESULT_FIELD) + event_line("unknown", 3),
        "3: request 1 of client 5 completes twice: unknown, after ok in line 2",
    ),
    ("an unknown type", event_line("maybe", 1), "1: Invalid enum value 'maybe' - at `$.type`"),
    (
        "an unknown kind of operation",
        event_line("invoke", 1, op='{"kind":"steal","account":17}'),
        "1: unknown operation kind 'steal'; expected one of balance, deposit, withdraw, transfer",
    ),
    ("no process", event_line("invoke", 1).replace('"process":0,', ""), "1: Object missing required field `process`"),
    (
        "non-integer time",
        event_line("invoke", 1).replace(":1,", ":1.5,", 1),
        "1: Expected `int | null`, got `float`",
    ),
    ("no operation", event_line("invoke", 1).replace('"op"', '"po"'), '1: an "invoke" event requires an "op" field'),
    ("no account", event_line("invoke", 1, op='{"kind":"balance"}'), "1: Object missing required field `account`"),
    ("no result", event_line("invoke", 1) + event_line("ok", 2), '2: an "ok" event requires a "result" field'),
    (
        "malformed result",
        event_line("invoke", 1) + event_line("ok", 2, extra=',"result":{"balance":5}'),
        "2: Object missing required field `account`",
    ),
    (
        "mismatched operation",
        event_line("invoke", 1) + event_line("ok", 2, op='{"kind":"balance","account":18}', extra=RESULT_FIELD),
        "2: request 1 of client 5 completes with a different operation than was invoked in line 1",
    ),
    (
        "mismatched process",
        event_line("invoke", 1) + event_line("ok", 2, extra=RESULT_FIELD).replace('"process":0', '"process":3'),
        "2: request 1 of client 5 was invoked by process 0, but completes in process 3",
    ),
    (
        "completion before invocation",
        event_line("invoke", 7) + event_line("ok", 2, extra=RESULT_FIELD),
        "2: request 1 of client 5 completes at 2, before its invocation at 7",
    ),
    ("invalid JSON", "what?\n" + event_line("invoke", 1), "1: expected a JSON object, found 'what?'"),
    ("truncated line in the middle", event_line("invoke", 1)[:30] + "\n" + event_line("invoke", 1), "1: "),
    ("invalid Unicode", event_line("invoke", 1, op='{"kind":"\\ud800","account":1}'), "1: "),
]


class TestMalformedFiles:
    @pytest.mark.parametrize(
        ("text", "expected"), [pytest.param(text, expected, id=name) for name, text, expected in MALFORMED]
    )
    def test_error_includes_file_and_line(self, tmp_path: Path, text: str, expected: str) -> None:
        with pytest.raises(HistoryError) as excinfo:
            read_texts(tmp_path, text)
        assert str(excinfo.value).startswith(f"{tmp_path / '0.jsonl'}:{expected}")

    def test_oversized_line_is_rejected(self, tmp_path: Path) -> None:
        with pytest.raises(HistoryError, match="1: line exceeds the limit of 1048576 characters"):
            read_texts(tmp_path, '{"type":"' + "x" * 3_000_000)

    def test_duplicate_request_across_files_is_rejected(self, tmp_path: Path) -> None:
        with pytest.raises(HistoryError, match=r"1\.jsonl:1: .* invoked twice, first in line 1 of another file"):
            read_texts(tmp_path, event_line("invoke", 1), event_line("invoke", 1))

    def test_completion_in_different_file_is_rejected(self, tmp_path: Path) -> None:
        with pytest.raises(HistoryError, match="it must complete in the same file"):
            read_texts(tmp_path, event_line("invoke", 1), event_line("ok", 2, extra=RESULT_FIELD))


class TestRecorder:
    def test_simultaneous_events_keep_order(self) -> None:
        history = BankHistory()
        history.invoke(0, 5, 1, BankOp(BALANCE, 1), 10)
        history.ok(0, 5, 1, BankResult(1, 0), 10)
        history.invoke(0, 5, 2, BankOp(BALANCE, 1), 10)
        history.fail(0, 5, 2, "overloaded", 10)
        history.invoke(0, 5, 3, BankOp(BALANCE, 1), 10)
        history.unknown(0, 5, 3, "timeout", 10)
        assert history.events() == [0, -1, 2]
        assert [history.count(outcome) for outcome in ("ok", "fail", "unknown", "open")] == [1, 1, 1, 0]

    def test_second_completion_is_rejected(self) -> None:
        history = BankHistory()
        history.invoke(0, 5, 1, BankOp(BALANCE, 1), 10)
        history.unknown(0, 5, 1, "timeout", 11)
        with pytest.raises(HistoryError, match="completes twice: ok, after unknown"):
            history.ok(0, 5, 1, BankResult(1, 0), 12)

    def test_find_returns_operation_or_none(self) -> None:
        history = BankHistory()
        operation = history.invoke(0, 5, 1, BankOp(BALANCE, 1), 10)
        assert history.find(5, 1) is operation
        assert history.find(5, 2) is None
