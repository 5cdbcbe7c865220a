"""Golden encodings of peer messages, which guard wire compatibility between versions.

Changing one requires a new `PROTOCOL_VERSION`, except for appending a field with a default, which older nodes ignore.
Primary-backup messages are covered in that engine's tests.
"""

from typing import Any, get_args

import msgspec
import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos import messages as epaxos
from paxos_twisted.consensus.multipaxos import messages as multipaxos
from paxos_twisted.consensus.node_metadata import JoinHandshake
from paxos_twisted.protocol import forwarding
from paxos_twisted.replica.catch_up import state_transfer

NODE_1, NODE_2, NODE_3 = map(NodeId, (1, 2, 3))
DEPS = (3, -1, 7)

GOLDEN = [
    (multipaxos.Prepare(NODE_2, 5, 1002), "94 01 02 05 cd 03 ea"),
    (
        multipaxos.Promise(NODE_2, NODE_3, 1002, (multipaxos.Vote(5, 1001, b"v"),), 4),
        "96 02 02 03 cd 03 ea 91 94 05 cd 03 e9 c4 01 76 01 04",
    ),
    (multipaxos.Accept(NODE_2, 5, 1002, b"\x01\x02", 2, 4), "97 03 02 05 cd 03 ea c4 02 01 02 02 04"),
    (multipaxos.Learn(NODE_3, 5, 1002, None, 2), "96 04 03 05 cd 03 ea c0 02"),
    (multipaxos.Reject(NODE_3, 2003, 7), "94 05 03 cd 07 d3 07"),
    (multipaxos.PreVote(NODE_2, 1, 4), "94 06 02 01 04"),
    (multipaxos.PreVoteReply(NODE_3, 1, False, NODE_1, 1001, 4), "97 07 03 01 c2 01 cd 03 e9 04"),
    (multipaxos.HeartbeatRequest(NODE_2, 90, 1002, 4, 0, 0), "9b 08 02 5a cd 03 ea 04 00 00 c3 00 c0 c2"),
    (multipaxos.HeartbeatReply(NODE_3, 90, 4, 0, 0), "9a 09 03 5a 04 00 00 c3 00 c0 c2"),
    (multipaxos.CatchUpRequest(NODE_3, 5), "93 0a 03 05"),
    (multipaxos.CatchUpReply(NODE_2, 5, 1, b"\x01", 5), "96 0b 02 05 01 c4 01 01 05"),
    (multipaxos.Resign(NODE_2, 1002), "94 0c 02 cd 03 ea ff"),
    (multipaxos.Decided(NODE_2, 1002, 5), "94 0d 02 cd 03 ea 05"),
    (epaxos.PreAccept(NODE_1, 0, 4, DEPS, 2, b"\x01"), "98 28 01 00 04 93 03 ff 07 02 c4 01 01 01"),
    (epaxos.PreAcceptReply(NODE_2, 0, 4, DEPS, 3), "96 29 02 00 04 93 03 ff 07 03"),
    (epaxos.Accept(NODE_1, 0, 4, 0, DEPS, 3), "99 2a 01 00 04 00 93 03 ff 07 03 c0 01"),
    (epaxos.AcceptReply(NODE_2, 0, 4, 0), "95 2b 02 00 04 00"),
    (epaxos.Commit(NODE_1, 0, 4, DEPS, 3), "98 2c 01 00 04 93 03 ff 07 03 c0 01"),
    (epaxos.Prepare(NODE_2, 0, 4, 1002), "95 2d 02 00 04 cd 03 ea"),
    (
        epaxos.PrepareReply(NODE_3, 0, 4, 1002, epaxos.PREACCEPTED, 0, DEPS, 3, b"\x01", 1, DEPS, 2),
        "9d 2e 03 00 04 cd 03 ea 01 00 93 03 ff 07 03 c4 01 01 01 93 03 ff 07 02",
    ),
    (epaxos.Validate(NODE_2, 0, 4, 1002, DEPS, 2, b"\x01"), "99 2f 02 00 04 cd 03 ea 93 03 ff 07 02 c4 01 01 01"),
    (
        epaxos.ValidateReply(NODE_3, 0, 4, 1002, (epaxos.Conflict(1, 6, True),)),
        "96 30 03 00 04 cd 03 ea 91 93 01 06 c3",
    ),
    (epaxos.Waiting(NODE_2, 0, 4, 2), "95 31 02 00 04 02"),
    (epaxos.Preempted(NODE_3, 0, 4, 1002, 2003), "96 32 03 00 04 cd 03 ea cd 07 d3"),
    (
        epaxos.Heartbeat(NODE_1, 90, DEPS, DEPS, DEPS, DEPS, 0),
        "9d 33 01 5a 93 03 ff 07 93 03 ff 07 93 03 ff 07 93 03 ff 07 00 c2 c3 00 c0 c2",
    ),
    (epaxos.HeartbeatReply(NODE_2, 90), "93 34 02 5a"),
    (epaxos.FetchCommits(NODE_2, ((0, 4, 6),), DEPS), "94 35 02 91 93 00 04 06 93 03 ff 07"),
    (epaxos.Compacted(NODE_3, 0, 4), "94 36 03 00 04"),
    (state_transfer.SnapshotOffer(NODE_1, 99, 3, "ab"), "95 cc c8 01 63 03 a2 61 62"),
    (state_transfer.SnapshotRequest(NODE_2, 99, 1), "94 cc c9 02 63 01"),
    (state_transfer.SnapshotData(NODE_1, 99, 1, b"\x01"), "95 cc ca 01 63 01 c4 01 01"),
    (
        JoinHandshake(
            sender=NODE_1,
            storage_id="a",
            initial_members=((NODE_1, "a"), (NODE_2, "b")),
            is_member=True,
            process_nonce="p",
            seq=4,
            boots=("x", "y"),
            boot_number=2,
            last_record_no=16,
            is_participating=True,
            accepted_boot="z",
            recipient_nonce="q",
        ),
        "dc 00 10 cc cd 01 a1 61 92 92 01 a1 61 92 02 a1 62 c3 a1 70 04 92 a1 78 a1 79 02 10 c3 a1 7a a1 71 a0 c2 c3",
    ),
    (
        state_transfer.ProgressReport(NODE_1, 16, 99, "ab", "c", True, 5, {1: b"d"}, 6, 7),
        "9b cc cb 01 10 63 a2 61 62 a1 63 c3 05 81 01 c4 01 64 06 07",
    ),
    (state_transfer.SnapshotUnavailable(NODE_1, 99), "93 cc cc 01 63"),
    (state_transfer.Throttle(NODE_1), "92 cc ce 01"),
    (forwarding.ForwardedRun(NODE_1, 9, 5, b"a", 2, 3), "98 cc dc 01 09 05 c4 01 61 02 03 c2"),
    (forwarding.ForwardRejected(NODE_1, 9, "a", "b", 7, 2), "97 cc dd 01 09 a1 61 a1 62 07 02"),
    (forwarding.ExpediteDecisions(NODE_1), "92 cc de 01"),
]
UNIONS = (multipaxos.Message, epaxos.Message, state_transfer.TransferMessage, forwarding.ForwardingMessage)


@pytest.mark.parametrize(("message", "golden"), GOLDEN, ids=lambda value: getattr(type(value), "__name__", None))
def test_message_matches_golden_encoding(message: Any, golden: str) -> None:
    (union,) = (union for union in UNIONS if type(message) in get_args(union))
    assert msgspec.msgpack.encode(message).hex(" ") == golden
    assert msgspec.msgpack.decode(bytes.fromhex(golden), type=union) == message


def test_every_message_type_has_golden_encoding() -> None:
    assert {type(message) for message, _ in GOLDEN} == {
        message_type for union in UNIONS for message_type in get_args(union)
    }
