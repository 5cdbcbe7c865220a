"""Tests of the applied-command log."""

import os
from pathlib import Path

import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.observability.applied_log import AppliedLog, read_applied
from paxos_twisted.protocol.command import Command

CLIENT = ClientId(7)


@pytest.mark.parametrize("split", [1, 2, 3, 4, 5])
def test_commands_are_logged_per_slot_at_any_split(tmp_path: Path, split: int) -> None:
    log = AppliedLog(tmp_path / "applied")
    commands = [Command(CLIENT, -1, seq, 1, BankOp(DEPOSIT, 10 + seq, 1)) if seq else None for seq in (1, 2, 0, 3, 0)]
    log.on_applied(Slot(10), commands[:split])
    log.on_applied(Slot(10 + split), commands[split:])
    log.output.finish()
    entries = read_applied(tmp_path / "applied")
    accounts = [entry["op"] and entry["op"]["account"] for _, entry in sorted(entries.items())]
    assert accounts == [11, 12, None, 13, None]
    assert [entries[Slot(slot)].get("seq") for slot in range(10, 15)] == [1, 2, None, 3, None]


def test_fifo_without_reader_does_not_block(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    log = AppliedLog(tmp_path / "pipe")
    log.on_applied(Slot(0), [None])
    log.output.finish()
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    assert os.read(reader, 100) == b'{"slot":0,"op":null}\n'
    os.close(reader)
