"""The state machine and the rules of each application, which are written apart, say the same."""

from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.registry import APPLICATIONS, WITH_PROGRAM
from paxos_twisted.checker.history import History
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import check_recorded
from paxos_twisted.protocol.command import Command, Series
from tests.apps import recorded


@pytest.mark.parametrize("name", WITH_PROGRAM)
def test_the_rules_accept_what_the_state_machine_says_to_hostile_requests(name: str) -> None:
    app = APPLICATIONS[name]
    application, history = app.state_machine(), History[Any, Any]()
    command = Command[application.op_type] | Series[application.series_type] | None  # type: ignore[name-defined]
    for run in msgspec.msgpack.decode(recorded.body(name), type=list[bytes]):
        for one in msgspec.msgpack.decode(run, type=list[command]):
            for op in () if one is None else one.ops if isinstance(one, Series) else (one.op,):
                seq = len(history.operations) + 1
                history.invoke(1, 1, seq, op, 2 * seq)
                history.ok(1, 1, seq, application.apply(op, 1), 2 * seq + 1)
    verdict = check_recorded(app.rules(), history)
    assert verdict.outcome is Outcome.OK, (verdict.findings, verdict.violation)
