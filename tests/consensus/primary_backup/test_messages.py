"""Golden encodings of primary-backup records and messages.

Changing one requires a new log format or protocol version.
"""

from typing import Any, get_args

import msgspec
import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.base.catch_up import CatchUpReply, CatchUpRequest
from paxos_twisted.consensus.multipaxos.messages import Prepare
from paxos_twisted.consensus.primary_backup.messages import (
    Ack,
    Commit,
    Deposed,
    Heartbeat,
    Message,
    NewView,
    Resign,
    Update,
    ViewChangeRequest,
    ViewDecided,
    ViewLogMessage,
    ViewPreVote,
    ViewPreVoteReply,
    ViewSnapshot,
)
from paxos_twisted.consensus.primary_backup.view import View, ViewChange
from paxos_twisted.consensus.records import (
    AppendRecord,
    LogRecord,
    PromiseRecord,
    ViewEnteredRecord,
    ViewLogRecord,
    ViewSnapshotRecord,
)

NODE_1, NODE_2, NODE_3 = map(NodeId, (1, 2, 3))
VIEW = View(7, (NODE_2, NODE_3, NODE_1), 9)

RECORDS = [
    pytest.param(AppendRecord(7, 40, 2, b"\x01\x02", 39), "96 14 07 28 02 c4 02 01 02 27", id="AppendRecord"),
    pytest.param(
        ViewEnteredRecord(7, (NODE_2, NODE_3, NODE_1), 9, 40), "95 15 07 93 02 03 01 09 28", id="ViewEnteredRecord"
    ),
    pytest.param(ViewLogRecord(PromiseRecord(1001)), "92 16 92 01 cd 03 e9", id="ViewLogRecord"),
    pytest.param(
        ViewSnapshotRecord(3, 7, (NODE_2, NODE_3, NODE_1), 9, 1001, ((4, 1, 1001, b"v"),)),
        "97 17 03 07 93 02 03 01 09 cd 03 e9 91 94 04 01 cd 03 e9 c4 01 76",
        id="ViewSnapshotRecord",
    ),
]

MESSAGES = [
    pytest.param(
        ViewLogMessage(NODE_2, Prepare(NODE_2, 5, 1002)), "93 46 02 94 01 02 05 cd 03 ea", id="ViewLogMessage"
    ),
    pytest.param(ViewPreVote(NODE_2, 1, 7, True), "95 47 02 01 07 c3", id="ViewPreVote"),
    pytest.param(ViewPreVoteReply(NODE_3, 1, True), "94 48 03 01 c3", id="ViewPreVoteReply"),
    pytest.param(ViewChangeRequest(NODE_2, b"c"), "93 49 02 c4 01 63", id="ViewChangeRequest"),
    pytest.param(ViewSnapshot(NODE_3, 4, VIEW), "94 4a 03 04 93 07 93 02 03 01 09", id="ViewSnapshot"),
    pytest.param(ViewDecided(NODE_3, VIEW), "93 54 03 93 07 93 02 03 01 09", id="ViewDecided"),
    pytest.param(
        NewView(NODE_2, VIEW, 40, 42, ((7, 42),)), "96 4b 02 93 07 93 02 03 01 09 28 2a 91 92 07 2a", id="NewView"
    ),
    pytest.param(Update(NODE_2, 7, 40, b"\x01\x02", 39, 2), "97 4c 02 07 28 c4 02 01 02 27 02", id="Update"),
    pytest.param(Ack(NODE_3, 7, 41), "94 4d 03 07 29", id="Ack"),
    pytest.param(Deposed(NODE_3, VIEW), "93 4e 03 93 07 93 02 03 01 09", id="Deposed"),
    pytest.param(Commit(NODE_2, 7, 41), "94 4f 02 07 29", id="Commit"),
    pytest.param(
        Heartbeat(NODE_2, False, 7, 7, True, True, 41, 0, 0, VIEW, 0),
        "dc 00 10 50 02 c2 07 07 c3 c3 29 00 00 93 07 93 02 03 01 09 00 00 00 c0 c2",
        id="Heartbeat",
    ),
    pytest.param(Resign(NODE_2, 7, True), "95 51 02 07 c3 ff", id="Resign"),
]


@pytest.mark.parametrize(("record", "golden"), RECORDS)
def test_record_matches_golden_encoding(record: Any, golden: str) -> None:
    assert msgspec.msgpack.encode(record).hex(" ") == golden
    assert msgspec.msgpack.decode(bytes.fromhex(golden), type=LogRecord) == record


@pytest.mark.parametrize(("message", "golden"), MESSAGES)
def test_message_matches_golden_encoding(message: Any, golden: str) -> None:
    assert msgspec.msgpack.encode(message).hex(" ") == golden
    assert msgspec.msgpack.decode(bytes.fromhex(golden), type=Message) == message


def test_view_change_matches_golden_encoding() -> None:
    assert msgspec.msgpack.encode(ViewChange(6, (NODE_2, NODE_3, NODE_1), 9)).hex(" ") == "94 01 06 93 02 03 01 09"


def test_every_message_type_has_golden_encoding() -> None:
    assert {type(parameters.values[0]) for parameters in MESSAGES} == set(get_args(Message)) - {
        CatchUpRequest,  # Covered by test_message_encoding.py.
        CatchUpReply,
    }
