"""What people read who watch a cluster: each message is a sentence."""

from typing import Any, get_args

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.apps.kv.state_machine import KeyValueStore, Put
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.consensus import state_transfer
from paxos_twisted.consensus.epaxos import messages as epaxos
from paxos_twisted.consensus.multipaxos import messages as paxos
from paxos_twisted.consensus.primary_backup import messages as backup
from paxos_twisted.consensus.primary_backup.view import View
from paxos_twisted.consensus.read_index import ReadingMessage
from paxos_twisted.observability.event_log import Happening
from paxos_twisted.observability.trace_formatter import Narrator
from paxos_twisted.observability.trace_templates import DAILY, SENTENCES
from paxos_twisted.observability.trace_types import Line
from paxos_twisted.protocol.command import NOOP, Command
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.replicated_state import ReplicatedState

ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)
CLIENT = ClientId(0x5D3E_0000_0000_0000)


def raw(op: Any) -> bytes:
    return msgspec.msgpack.encode(Command(CLIENT, 0, 1, 1, op))


DEPOSIT_100 = raw(BankOp(DEPOSIT, 17, 100))


def told(message: Any, application: Application | None = None) -> list[Line]:
    """What node 3 tells when it sends a message to the others."""
    lines: list[Line] = []
    Narrator(THREE, ReplicatedState(application or Bank(), 1000), lambda: 7, lines.append).sent((ONE, TWO), message)
    return lines


def test_every_message_has_a_sentence() -> None:
    kinds = {
        kind
        for messages in (paxos.Message, epaxos.Message, backup.Message, state_transfer.TransferMessage, ReadingMessage)
        for kind in get_args(messages)
    }
    assert kinds == {*SENTENCES, *DAILY, backup.ViewPart}


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (paxos.Prepare(3, 2, 2003), "Promise me round 2003. What have you voted for from slot 2 on?"),
        (paxos.Promise(3, 1, 2003, ()), "I promise round 2003. I have no votes there."),
        (
            paxos.Promise(
                3, 1, 2003, (paxos.Vote(4, 1001, b""), paxos.Vote(5, 1001, b""), paxos.Vote(6, 1002, b"", 3))
            ),
            "I promise round 2003. I have voted for slots 4 to 5 in round 1001, slots 6 to 8 in round 1002.",
        ),
        (paxos.Accept(3, 2, 2003, DEPOSIT_100), 'Vote for "deposit 100 into account 17" in slot 2, round 2003.'),
        (
            paxos.Accept(3, 2, 2003, DEPOSIT_100 + NOOP * 2, 3),
            'Vote for "deposit 100 into account 17" and 2 more in slots 2 to 4, round 2003.',
        ),
        (paxos.WouldFollow(3, 1, False, TWO, 1, 1), "No, I follow node 2."),
        (
            epaxos.PreAccept(3, 2, 5, (-1, 4, 3), 9, DEPOSIT_100),
            'Keep "deposit 100 into account 17" as 2.5, after 1.4, 2.3, seq 9.',
        ),
        (epaxos.Commit(3, 2, 0, (-1, -1, -1), 1), "2.0 is decided, after nothing, seq 1."),
        (backup.NewView(3, View(7, (THREE, ONE)), 0, 0), "I am the primary of view 7, primary 3, backups 1."),
        (backup.ViewPart(3, paxos.Accept(3, 2, 2003, b"?")), "Vote for the next view in slot 2, round 2003."),
    ],
    ids=lambda value: "" if isinstance(value, str) else type(value).__name__,
)
def test_what_a_message_says(message: Any, text: str) -> None:
    (line,) = told(message)
    assert (line.text, line.node, line.to) == (text, 3, (1, 2))


def test_heartbeats_are_left_out() -> None:
    beat = paxos.HeartbeatReply(3, 1, 1, 1, 0)
    assert told(beat) == told(backup.ViewPart(3, beat)) == []


def test_a_line_knows_its_slots_and_clients() -> None:
    (line,) = told(paxos.Accept(3, 2, 2003, raw(Put("a", b"x" * 99)) + NOOP, 2), KeyValueStore())
    assert (line.kind, line.slot, line.count, line.clients) == ("Accept", 2, 2, ("5d3e",))
    assert line.text == f'Vote for "put a {"x" * 23}…" and 1 more in slots 2 to 3, round 2003.'


def test_events_that_messages_tell_are_left_out() -> None:
    lines: list[Line] = []
    narrator = Narrator(THREE, ReplicatedState(Bank(), 1000), lambda: 7, lines.append)
    for happening in (
        Happening(0, "campaign"),
        Happening(0, "leader", -1, 1, "suspect"),
        Happening(0, "leader", 3, 2003),
        Happening(0, "suspected", 2, cause="timeout"),
    ):
        narrator.happened(happening)
    assert [line.text for line in lines] == ["leads, in round 2003", "suspects node 2 (no answer in time)"]
