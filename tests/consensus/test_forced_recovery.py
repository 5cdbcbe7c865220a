"""Tests that forced recovery treats a replica's votes as decided, up to the first gap."""

from random import Random

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.common.types import NO_SLOT, ClientId, NodeId, Slot
from paxos_twisted.config.config import parse
from paxos_twisted.config.render import make_config
from paxos_twisted.consensus.engine import StoredState
from paxos_twisted.consensus.epaxos.messages import ACCEPTED, PREACCEPTED
from paxos_twisted.consensus.records import AppendRecord, InstanceRecord, LogRecord, ViewEnteredRecord, VoteRecord
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol.command import Command

COMMAND_A, COMMAND_B, COMMAND_D = (
    msgspec.msgpack.encode(Command(ClientId(7), 0, seq, 1, BankOp(DEPOSIT, 1, seq, 0))) for seq in (1, 2, 4)
)


def make_instance_record(slot: int, status: int, deps: int, values: bytes) -> InstanceRecord:
    """Build a record for an instance of replica 0 that depends on that replica's slots up to `deps`."""
    return InstanceRecord(NO_SLOT, 0, Slot(slot), status, 0, 0, (deps, -1, -1), slot, False, None, 0, 1, values)


@pytest.mark.parametrize(
    ("engine", "records"),
    [
        (
            "multipaxos",
            [
                VoteRecord(1003, Slot(0), 1, COMMAND_A, NO_SLOT),
                VoteRecord(1003, Slot(1), 1, COMMAND_B, Slot(0)),
                VoteRecord(1003, Slot(3), 1, COMMAND_D, Slot(0)),
            ],
        ),
        (
            "primary-backup",
            [
                ViewEnteredRecord(2, (1, 2, 3), 5, Slot(0)),
                AppendRecord(2, Slot(0), 1, COMMAND_A, NO_SLOT),
                AppendRecord(2, Slot(1), 1, COMMAND_B, NO_SLOT),
                AppendRecord(2, Slot(3), 1, COMMAND_D, NO_SLOT),
            ],
        ),
        (
            "epaxos",
            [
                make_instance_record(0, PREACCEPTED, -1, COMMAND_A),
                make_instance_record(1, ACCEPTED, 0, COMMAND_B),
                make_instance_record(3, PREACCEPTED, 2, COMMAND_D),
            ],
        ),
    ],
)
def test_votes_are_committed_up_to_first_gap(engine: str, records: list[LogRecord]) -> None:
    settings = parse(make_config(1, engine=engine)).shared.settings
    spec = ENGINES[engine]

    def replay(*extra_records: LogRecord) -> bytes:
        replica = spec.factory(
            NodeId(3), (1, 2, 3), settings, Random(1), StoredState([*records, *extra_records]), Bank()
        )
        return b"".join(run.body for run in replica.take_output().decided)

    assert replay(spec.force_commit_record(records)) == COMMAND_A + COMMAND_B
    assert replay() != COMMAND_A + COMMAND_B
