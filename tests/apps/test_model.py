"""Tests that each application's independently written checker model agrees with its state machine."""

from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.registry import APPLICATIONS, BUILTIN_APPS
from paxos_twisted.checker.history import History
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import check_loaded_history
from paxos_twisted.protocol.command import Command
from tests.apps import recorded


@pytest.mark.parametrize("name", BUILTIN_APPS)
def test_model_accepts_state_machine_results_for_edge_cases(name: str) -> None:
    app = APPLICATIONS[name]
    application, history = app.state_machine(), History[Any, Any]()
    command_type = Command[application.op_type] | None  # type: ignore[name-defined]
    for run in msgspec.msgpack.decode(recorded.read_log(name), type=list[bytes]):
        for command in msgspec.msgpack.decode(run, type=list[command_type]):
            if command is not None:
                op, seq = command.op, len(history.operations) + 1
                history.invoke(1, 1, seq, op, 2 * seq)
                history.ok(1, 1, seq, application.apply(op, 1), 2 * seq + 1)
    verdict = check_loaded_history(app.make_model(), history)
    assert verdict.outcome is Outcome.OK, (verdict.findings, verdict.violation)
