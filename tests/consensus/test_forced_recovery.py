"""A rescue takes what a replica has voted for as decided, as far as nothing is missing before it."""

from random import Random

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.common.types import NO_SLOT, ClientId, NodeId, Slot
from paxos_twisted.config.config import parse
from paxos_twisted.config.render import make_config
from paxos_twisted.consensus.epaxos.messages import ACCEPTED, PREACCEPTED
from paxos_twisted.consensus.records import Cell, Entered, Held, LogRecord, Voted
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol.command import Command

A, B, D = (msgspec.msgpack.encode(Command(ClientId(7), 0, seq, 1, BankOp(DEPOSIT, 1, seq, 0))) for seq in (1, 2, 4))


def cell(slot: int, status: int, deps: int, values: bytes) -> Cell:
    """A command of node 1 on an account that all of them use."""
    return Cell(NO_SLOT, 0, Slot(slot), status, 0, 0, (deps, -1, -1), slot, False, None, 0, 1, values)


@pytest.mark.parametrize(
    ("engine", "records"),
    [
        (
            "multipaxos",
            [
                Voted(1003, Slot(0), 1, A, NO_SLOT),
                Voted(1003, Slot(1), 1, B, Slot(0)),
                Voted(1003, Slot(3), 1, D, Slot(0)),
            ],
        ),
        (
            "primary-backup",
            [
                Entered(2, (1, 2, 3), 5, Slot(0)),
                Held(2, Slot(0), 1, A, NO_SLOT),
                Held(2, Slot(1), 1, B, NO_SLOT),
                Held(2, Slot(3), 1, D, NO_SLOT),
            ],
        ),
        ("epaxos", [cell(0, PREACCEPTED, -1, A), cell(1, ACCEPTED, 0, B), cell(3, PREACCEPTED, 2, D)]),
    ],
)
def test_votes_count_up_to_the_first_that_is_missing(engine: str, records: list[LogRecord]) -> None:
    settings = parse(make_config(1, engine=engine)).shared.settings
    kind = ENGINES[engine]

    def decided(*more: LogRecord) -> bytes:
        three = kind.make(
            NodeId(3), (1, 2, 3), settings, Random(1), [*records, *more], [], NO_SLOT, NO_SLOT, application=Bank()
        )
        return b"".join(run.body for run in three.take_output().decided)

    assert decided(kind.as_decided(records)) == A + B
    assert decided() != A + B
