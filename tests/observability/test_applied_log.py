"""Tests of the applied-command log."""

import os
import re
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


def write_noops(path: Path, *runs: tuple[int, int], is_new: bool = False) -> list[str]:
    """Log runs of (first slot, count) as one process would, and return the file's lines without their common parts."""
    log = AppliedLog(path)
    if is_new:
        log.on_new_data_directory()
    for slot, count in runs:
        log.on_applied(Slot(slot), [None] * count)
    log.output.finish()
    return [" ".join(re.findall(r"\d+", line)) for line in path.read_text().splitlines()]


@pytest.mark.parametrize(
    ("before", "after", "lines"),
    [
        pytest.param([(0, 3)], [(0, 2), (2, 2)], ["0", "1", "2", "3"], id="replay"),
        pytest.param([(0, 3)], [(2, 0), (2, 2)], ["0", "1", "2", "3"], id="replay after an older snapshot"),
        pytest.param([(0, 1)], [(5, 0), (5, 1)], ["0", "1 4", "5"], id="restart from a newer snapshot"),
        pytest.param([(0, 1), (5, 0)], [(5, 0), (5, 1)], ["0", "1 4", "5"], id="the last line is a mark"),
    ],
)
def test_every_slot_is_accounted_for_once(
    tmp_path: Path, before: list[tuple[int, int]], after: list[tuple[int, int]], lines: list[str]
) -> None:
    write_noops(tmp_path / "applied", *before)
    assert write_noops(tmp_path / "applied", *after) == lines


def test_line_torn_by_a_crash_is_replaced(tmp_path: Path) -> None:
    (tmp_path / "applied").write_text('{"slot":0,"op":null}\n{"slot":1,"o')
    assert write_noops(tmp_path / "applied", (0, 3)) == ["0", "1", "2"]


def test_file_of_an_earlier_cluster_hides_nothing(tmp_path: Path) -> None:
    write_noops(tmp_path / "applied", (0, 2))
    assert write_noops(tmp_path / "applied", (0, 1), is_new=True) == ["0", "1", "0"]
