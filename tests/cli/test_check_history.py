"""Tests for the exit codes and output of `paxosctl check-history`."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from paxos_twisted.apps.bank.model import BankModel
from paxos_twisted.apps.bank.state_machine import BALANCE, BankOp, BankResult
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.history import HistoryError, write_history
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import (
    check_history,
    check_history_command,
    check_loaded_history,
    detect_model,
)
from tests.checker.histories import BankHistory, Row, build_history

LINEARIZABLE: list[Row] = [("deposit 1 5", "5", 0, 1), ("balance 1", "5", 2, 3), ("deposit 1 1", "unknown", 2, 3)]
STALE_READ: list[Row] = [("deposit 1 5", "5", 0, 1_000_000), ("balance 1", "0", 2_000_000, 3_000_000)]
INTRACTABLE: list[Row] = [
    *((f"deposit 1 {3**i}", "open", 0, 0) for i in range(30)),
    ("balance 1", str(3**25 - 7), 2, 3),
]


def save_history(directory: Path, rows: list[Row], name: str = "history.jsonl") -> Path:
    path = directory / name
    path.write_bytes(b"".join(write_history(build_history(*rows), BankModel())))
    return path


def invoke(*arguments: str | Path) -> Result:
    return CliRunner().invoke(check_history_command, [str(argument) for argument in arguments])


@pytest.mark.parametrize(
    ("rows", "code", "verdict"),
    [
        pytest.param(LINEARIZABLE, 0, "ok", id="linearizable"),
        pytest.param(STALE_READ, 3, "violation", id="stale read"),
        pytest.param(INTRACTABLE, 4, "unknown", id="step limit reached"),
    ],
)
def test_exit_code_reflects_verdict(tmp_path: Path, rows: list[Row], code: int, verdict: str) -> None:
    path = save_history(tmp_path, rows)
    result = invoke(path, "--max-steps", "50000")
    assert result.exit_code == code, result.output
    assert result.stdout.splitlines()[0].split() == ["verdict", verdict]
    as_json = invoke(path, "--max-steps", "50000", "--output", "json")
    assert as_json.exit_code == code
    assert json.loads(as_json.stdout)["verdict"] == verdict


def test_nonempty_initial_state_is_suggested(tmp_path: Path) -> None:
    """The first read returns a balance that no operation in the history deposited."""
    path = save_history(tmp_path, [("balance 1", "7", 0, 1), ("deposit 1 5", "12", 2, 3)])
    result = invoke(path)
    assert result.exit_code == 3
    assert "not initially empty; try --initial-state any" in result.stdout
    assert invoke(path, "--initial-state", "any").exit_code == 0
    assert "--initial-state any" not in invoke(save_history(tmp_path, STALE_READ)).stdout, (
        "the hint must appear only if it changes the verdict"
    )


def test_table_shows_counts_and_explanation(tmp_path: Path) -> None:
    result = invoke(save_history(tmp_path, STALE_READ))
    assert result.stdout.splitlines() == [
        "verdict     violation",
        "operations  2",
        "answered    2",
        "failed      0",
        "unknown     0",
        "clients     2",
        "steps       3 (lazy)",
        "",
        "No linearization explains this response:",
        "    balance 1 -> balance 0 [request 1 of client 1, from 2.000 ms to 3.000 ms, lines 3 and 4]",
        "Most recent operations linearized before it:",
        "    deposit 1 5 -> balance 5 [request 1 of client 0, from 0.000 ms to 1.000 ms, lines 1 and 2]",
        "State at that point:",
        "    account 1 has balance 5",
        "No concurrent operation could have changed the state.",
        "The violation does not depend on the rest of the history.",
    ]


def test_json_identifies_violating_request(tmp_path: Path) -> None:
    report = json.loads(invoke(save_history(tmp_path, STALE_READ), "--json").stdout)
    assert report["violation"] == {"client": 1, "seq": 1, "keys": [1], "line": 4}
    assert report["operations"] == report["answered"] == 2
    assert report["explanation"][0] == "No linearization explains this response:"


def test_multiple_files_are_merged(tmp_path: Path) -> None:
    first = save_history(tmp_path, STALE_READ[:1], "first")
    second = save_history(tmp_path, STALE_READ[1:], "second")
    second.write_bytes(second.read_bytes().replace(b'"client":0', b'"client":1'))
    assert invoke(second).exit_code == 0
    result = invoke(second, first)
    assert result.exit_code == 3
    assert f"{second}, lines 1 and 2]" in result.stdout


def test_malformed_file_reports_line_number(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text('{"type":"invoke"}\n')
    result = invoke(path)
    assert result.exit_code == 2
    assert f"{path}:1: Object missing required field `process`" in result.stderr
    assert result.stdout == ""


def test_missing_file_is_a_usage_error(tmp_path: Path) -> None:
    assert invoke(tmp_path / "none").exit_code == 2
    assert invoke().exit_code == 2


def test_truncated_last_line_adds_a_note(tmp_path: Path) -> None:
    path = save_history(tmp_path, LINEARIZABLE)
    path.write_bytes(path.read_bytes()[:-20])
    result = invoke(path)
    assert result.exit_code == 4
    assert "note        " in result.stdout


def test_initial_state_any_accepts_existing_data(tmp_path: Path) -> None:
    path = save_history(tmp_path, [("balance 1", "5", 0, 1)])
    assert invoke(path).exit_code == 3
    assert invoke(path, "--initial-state", "any").exit_code == 0


def test_mismatched_reply_is_a_violation() -> None:
    recorded = BankHistory()
    recorded.invoke(0, 5, 1, BankOp(BALANCE, 1), 0)
    recorded.ok(0, 5, 1, BankResult(2, 0), 1)
    verdict = check_loaded_history(BankModel(), recorded)
    assert verdict.outcome is Outcome.VIOLATION
    assert "account 2: the result belongs to a different request" in verdict.findings[0]


def test_check_history_python_api(tmp_path: Path) -> None:
    assert check_history([save_history(tmp_path, LINEARIZABLE)], "bank", 1000).outcome is Outcome.OK
    with pytest.raises(HistoryError, match="unknown model 'shop'; expected one of auction, bank"):
        check_history([], "shop", 1000)


@pytest.mark.parametrize(
    ("op", "name"),
    [
        ('{"kind":"deposit","account":1,"amount":5}', "bank"),
        ('{"kind":"balance","account":1}', "bank"),
        ('{"kind":"put","key":"a","value":"1"}', "kv"),
        ('{"kind":"get","key":"a"}', "kv"),
        ('{"kind":"list"}', "kv"),
    ],
)
def test_model_is_detected_from_first_operation(op: str, name: str) -> None:
    assert detect_model(op.encode()) == name


def test_unknown_operation_does_not_default_to_bank() -> None:
    with pytest.raises(HistoryError, match=r'recognizes the operation {"kind":"fly".*; tried bank, kv, chat, auction'):
        detect_model(b'{"kind":"fly","name":"visits"}')


def test_misspelled_kind_is_not_blamed_on_the_fields() -> None:
    with pytest.raises(HistoryError, match=r'"amount":5}; tried'):
        detect_model(b'{"kind":"deposti","account":1,"amount":5}')


def test_wrong_field_type_is_reported() -> None:
    with pytest.raises(HistoryError, match=r"\(kv: Expected `str.*`, got `int` - at `\$.value`\)"):
        detect_model(b'{"kind":"put","key":"x","value":1}')


def test_chat_and_auction_models_are_detected() -> None:
    for name in ("chat", "auction"):
        app = APPLICATIONS[name]
        for op in app.make_generator().make_final_reads(3):
            assert detect_model(json.dumps(app.make_model().op_to_json(op)).encode()) == name


@pytest.mark.parametrize(
    ("key", "expected", "code"), [("x", "2", 0), ("x", None, 0), ("y", "1", 0), ("x", "1", 3), ("y", None, 3)]
)
def test_failed_cas_may_omit_whether_the_key_existed(tmp_path: Path, key: str, expected: str | None, code: int) -> None:
    events = [
        {"type": "invoke", "op": {"kind": "put", "key": "x", "value": "1"}},
        {"type": "ok", "result": {"done": True}},
        {"type": "invoke", "op": {"kind": "cas", "key": key, "expected": expected, "value": "3"}},
        {"type": "ok", "result": {"done": False}},
    ]
    path = tmp_path / "history.jsonl"
    path.write_text("".join(json.dumps({"process": 0, **event}) + "\n" for event in events))
    assert invoke(path).exit_code == code


def test_history_that_lacks_any_part_is_not_ok(tmp_path: Path) -> None:
    path = save_history(tmp_path, LINEARIZABLE)
    whole = path.read_bytes()
    lines = whole.splitlines(keepends=True)
    parts = [lines[:count] for count in range(len(lines))] + [lines[2:], lines[:2] + lines[4:], [whole[:-5]]]
    for part in parts:
        path.write_bytes(b"".join(part))
        result = invoke(path, "--initial-state", "any")
        assert result.exit_code in (2, 4), result.output
        assert "is incomplete" in result.output or "was never invoked" in result.output


def test_violation_in_an_incomplete_history_is_reported(tmp_path: Path) -> None:
    path = save_history(tmp_path, [*STALE_READ, ("balance 2", "0", 4_000_000, 5_000_000)])
    path.write_bytes(b"".join(path.read_bytes().splitlines(keepends=True)[:-1]))
    result = invoke(path)
    assert result.exit_code == 3
    assert "its last event is missing" in result.output


def test_handwritten_history_is_checked_with_a_note(tmp_path: Path) -> None:
    (path := tmp_path / "typed.jsonl").write_text(
        '{"type":"invoke","process":0,"op":{"kind":"get","key":"x"}}\n{"type":"ok","process":0,"result":{"value":null}}\n'
    )
    result = invoke(path)
    assert result.exit_code == 0
    assert "so it may be incomplete" in result.output
