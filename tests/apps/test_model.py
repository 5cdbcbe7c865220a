"""Tests that each application's independently written checker model agrees with its state machine."""

from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.registry import APPLICATIONS, BUILTIN_APPS
from paxos_twisted.checker.history import History
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import check_loaded_history
from paxos_twisted.protocol.command import make_entry_type
from tests.apps import recorded
from tests.apps.helpers import apply_at


@pytest.mark.parametrize("name", BUILTIN_APPS)
def test_model_accepts_state_machine_results_for_edge_cases(name: str) -> None:
    app = APPLICATIONS[name]
    application, history = app.state_machine(), History[Any, Any]()
    command_type = make_entry_type(application.op_type) | None
    for run in msgspec.msgpack.decode(recorded.read_log(name), type=list[bytes]):
        for command in msgspec.msgpack.decode(run, type=list[command_type]):
            if command is not None:
                op, seq = command.op, len(history.operations) + 1
                history.invoke(1, 1, seq, op, 2 * seq)
                history.ok(1, 1, seq, apply_at(application, op, getattr(command, "time_ms", 0)), 2 * seq + 1)
    verdict = check_loaded_history(app.make_model(), history)
    assert verdict.outcome is Outcome.OK, (verdict.findings, verdict.violation)
