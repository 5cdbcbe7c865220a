"""Tests of the applied-command log."""

import os
from pathlib import Path

import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp, BankOpBatch
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.observability.applied_log import AppliedLog, read_applied
from paxos_twisted.protocol.command import Command, OpBatch

CLIENT = ClientId(7)
OPS = BankOpBatch.from_ops([BankOp(DEPOSIT, account, 1) for account in (1, 2, 3)])


@pytest.mark.parametrize("split", [1, 2, 3, 4, 5])
def test_batch_operations_are_logged_per_slot_at_any_split(tmp_path: Path, split: int) -> None:
    log = AppliedLog(tmp_path / "applied")
    commands = [OpBatch(CLIENT, -1, 1, 1, OPS), None, None, Command(CLIENT, -1, 2, 2, BankOp(DEPOSIT, 9, 1)), None]
    log.on_applied(Slot(10), commands[:split])
    log.on_applied(Slot(10 + split), commands[split:])
    log.output.finish()
    entries = read_applied(tmp_path / "applied")
    accounts = [entry["op"] and entry["op"]["account"] for _, entry in sorted(entries.items())]
    assert accounts == [1, 2, 3, 9, None]
    assert [entries[Slot(slot)].get("seq") for slot in range(10, 15)] == [1, 1, 1, 2, None]


def test_fifo_without_reader_does_not_block(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    log = AppliedLog(tmp_path / "pipe")
    log.on_applied(Slot(0), [None])
    log.output.finish()
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    assert os.read(reader, 100) == b'{"slot":0,"op":null}\n'
    os.close(reader)
