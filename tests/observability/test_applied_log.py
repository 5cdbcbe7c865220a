"""The applied log shows what is in each slot of a series, however its run was cut."""

import os
from pathlib import Path

import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp, BankSeries
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.observability.applied_log import AppliedLog, read_applied
from paxos_twisted.protocol.command import Command, Series

ONE = ClientId(7)
OPS = BankSeries.of([BankOp(DEPOSIT, account, 1) for account in (1, 2, 3)])


@pytest.mark.parametrize("cut", [1, 2, 3, 4, 5])
def test_each_operation_stands_in_its_slot(tmp_path: Path, cut: int) -> None:
    log = AppliedLog(tmp_path / "applied")
    commands = [Series(ONE, -1, 1, 1, OPS), None, None, Command(ONE, -1, 2, 2, BankOp(DEPOSIT, 9, 1)), None]
    log.on_applied(Slot(10), commands[:cut])
    log.on_applied(Slot(10 + cut), commands[cut:])
    log.output.finish()
    found = read_applied(tmp_path / "applied")
    accounts = [entry["op"] and entry["op"]["account"] for _, entry in sorted(found.items())]
    assert accounts == [1, 2, 3, 9, None]
    assert [found[Slot(slot)].get("seq") for slot in range(10, 15)] == [1, 1, 1, 2, None]


def test_a_pipe_that_nobody_reads_yet_holds_no_node_up(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    log = AppliedLog(tmp_path / "pipe")
    log.on_applied(Slot(0), [None])
    log.output.finish()
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    assert os.read(reader, 100) == b'{"slot":0,"op":null}\n'
    os.close(reader)
