"""Tests of the human-readable descriptions of messages and events."""

from typing import Any, get_args

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.apps.kv.state_machine import KeyValueStore, Put
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.consensus.epaxos import messages as epaxos
from paxos_twisted.consensus.multipaxos import messages as paxos
from paxos_twisted.consensus.primary_backup import messages as backup
from paxos_twisted.consensus.primary_backup.view import View
from paxos_twisted.consensus.read_index import ReadIndexMessage
from paxos_twisted.observability.event_log import NodeEvent
from paxos_twisted.observability.traces.trace_formatter import TraceFormatter
from paxos_twisted.observability.traces.trace_templates import MESSAGE_TEMPLATES, ROUTINE_MESSAGES
from paxos_twisted.observability.traces.trace_types import TraceLine
from paxos_twisted.protocol.command import NOOP, Command
from paxos_twisted.protocol.forwarding import ForwardingMessage
from paxos_twisted.replica.catch_up import state_transfer
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.state_machine import StateMachine

NODE_1, NODE_2, NODE_3 = NodeId(1), NodeId(2), NodeId(3)
CLIENT = ClientId(0x5D3E_0000_0000_0000)


def encode_command(op: Any) -> bytes:
    return msgspec.msgpack.encode(Command(CLIENT, 0, 1, 1, op))


DEPOSIT_100 = encode_command(BankOp(DEPOSIT, 17, 100))


def trace_message(message: Any, application: StateMachine | None = None) -> list[TraceLine]:
    """Return the trace lines that node 3 produces when it broadcasts `message`."""
    lines: list[TraceLine] = []
    TraceFormatter(NODE_3, ReplicatedState(application or Bank(), 1000), lambda: 7, lines.append).on_send(
        (NODE_1, NODE_2), message
    )
    return lines


def test_every_message_type_has_template() -> None:
    kinds = {
        kind
        for messages in (
            paxos.Message,
            epaxos.Message,
            backup.Message,
            state_transfer.TransferMessage,
            ReadIndexMessage,
            ForwardingMessage,
        )
        for kind in get_args(messages)
    }
    assert kinds == {*MESSAGE_TEMPLATES, *ROUTINE_MESSAGES, backup.ViewLogMessage}


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (paxos.Prepare(3, 2, 2003), "requests promises for round 2003 from slot 2"),
        (paxos.Promise(3, 1, 2003, ()), "promises round 2003 and reports no votes"),
        (
            paxos.Promise(
                3, 1, 2003, (paxos.Vote(4, 1001, b""), paxos.Vote(5, 1001, b""), paxos.Vote(6, 1002, b"", 3))
            ),
            "promises round 2003 and reports votes for slots 4 to 5 in round 1001, slots 6 to 8 in round 1002",
        ),
        (paxos.Accept(3, 2, 2003, DEPOSIT_100), 'proposes "deposit 100 into account 17" in slot 2, round 2003'),
        (
            paxos.Accept(3, 2, 2003, DEPOSIT_100 + NOOP * 2, 3),
            'proposes "deposit 100 into account 17" and 2 more in slots 2 to 4, round 2003',
        ),
        (paxos.PreVoteReply(3, 1, False, NODE_2, 1, 1), "denies the pre-vote (following node 2)"),
        (
            epaxos.PreAccept(3, 2, 5, (-1, 4, 3), 9, DEPOSIT_100),
            'proposes "deposit 100 into account 17" as instance 2.5, deps [1.4, 2.3], seq 9',
        ),
        (epaxos.Commit(3, 2, 0, (-1, -1, -1), 1), "commits instance 2.0, deps [], seq 1"),
        (backup.NewView(3, View(7, (NODE_3, NODE_1)), 0, 0), "starts view 7 (primary 3, backups 1)"),
        (backup.ViewLogMessage(3, paxos.Accept(3, 2, 2003, b"?")), "proposes the next view in slot 2, round 2003"),
    ],
    ids=lambda value: "" if isinstance(value, str) else type(value).__name__,
)
def test_message_description(message: Any, text: str) -> None:
    (line,) = trace_message(message)
    assert (line.text, line.node, line.to) == (text, 3, (1, 2))


def test_heartbeats_are_omitted() -> None:
    heartbeat = paxos.HeartbeatReply(3, 1, 1, 1, 0)
    assert trace_message(heartbeat) == trace_message(backup.ViewLogMessage(3, heartbeat)) == []


def test_line_includes_slots_and_clients() -> None:
    (line,) = trace_message(paxos.Accept(3, 2, 2003, encode_command(Put("a", b"x" * 99)) + NOOP, 2), KeyValueStore())
    assert (line.kind, line.slot, line.count, line.clients) == ("Accept", 2, 2, ("5d3e",))
    assert line.text == f'proposes "put a {"x" * 23}…" and 1 more in slots 2 to 3, round 2003'


def test_redundant_events_are_omitted() -> None:
    lines: list[TraceLine] = []
    formatter = TraceFormatter(NODE_3, ReplicatedState(Bank(), 1000), lambda: 7, lines.append)
    for event in (
        NodeEvent(0, "campaign"),
        NodeEvent(0, "leader", -1, 1, "suspect"),
        NodeEvent(0, "leader", 3, 2003),
        NodeEvent(0, "suspected", 2, cause="timeout"),
    ):
        formatter.on_event(event)
    assert [line.text for line in lines] == ["becomes leader in round 2003", "suspects node 2 (timeout)"]
