"""A diagnostic log of every command that the node applies, as JSON Lines in slot order.

For example::

    {"slot":17,"client":5,"seq":2,"op":{"kind":"post","room":"hall",…}}
    {"slot":18,"op":null}                                             a no-op
    {"slot":19,"skipped_through":250,"reason":"snapshot"}             the node has only the outcome of these slots

Replicas write identical lines for a slot, so their files can be compared with `diff`. A retry that was decided again
repeats the `client` and `seq` of an earlier line, and had no effect. With EPaxos, a slot is a position in the node's
own execution order.

The file is not part of the node's durable state, and is never fsynced. A full or stalled disk does not stop the node. A
line such as `{"lost":3}` reports the number of dropped writes.
"""

import os
import re
import stat
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from paxos_twisted.apps.struct_json import to_json
from paxos_twisted.common.limits import APPLIED_LOG_BYTES_MAX
from paxos_twisted.common.nonblocking_output import FileDescriptorWriter, NonBlockingWriter
from paxos_twisted.common.sanitize import escape_json
from paxos_twisted.common.types import Slot
from paxos_twisted.protocol.command import Command, KeyedCommand, TimedCommand, TimedKeyedCommand

_encode = msgspec.json.Encoder().encode


Commands = Sequence[Command[Any] | None]

TAIL_BYTES: Final = 8 << 20
"""The part of an existing file that is searched for its last slot. It is longer than any line."""

_LAST_SLOT: Final = re.compile(rb'\{"slot":(?:\d+,"skipped_through":)?(\d+)')


class SlotObserver(ABC):
    """An output that accounts for every slot exactly once.

    A node does not apply slots like that. After a restart, it replays slots that the output may already have, and a
    snapshot makes it jump ahead.
    """

    def __init__(self, next_slot: int = 0) -> None:
        self._next_slot = next_slot

    def on_new_data_directory(self) -> None:
        """Start over at slot 0, because the earlier output may describe another cluster's log."""
        self._next_slot = 0

    def on_applied(self, slot: Slot, commands: Commands) -> None:
        """Observe commands that were applied in consecutive slots from `slot`. There are none after a snapshot."""
        if slot > self._next_slot:
            self.write_skipped(self._next_slot, slot - 1)
            self._next_slot = slot
        if new_commands := commands[self._next_slot - slot :]:
            self.write_commands(self._next_slot, new_commands)
            self._next_slot += len(new_commands)

    @abstractmethod
    def write_commands(self, slot: int, commands: Commands) -> None:
        """Output the commands of consecutive slots, starting at `slot`."""

    @abstractmethod
    def write_skipped(self, first: int, last: int) -> None:
        """Output that the node got the outcome of the slots from `first` through `last` from a snapshot."""


class AppliedLog(SlotObserver):
    """Non-blocking writer of the applied-command log."""

    def __init__(self, path: Path) -> None:
        """Open `path`, and continue after its last slot. This blocks.

        Raises:
            OSError: The file cannot be opened for writing.
        """
        # Use O_RDWR because opening a FIFO write-only blocks until it has a reader.
        fd = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o666)
        super().__init__(_recover_next_slot(fd))
        self.output = NonBlockingWriter(FileDescriptorWriter(fd).write, _format_drop_notice, APPLIED_LOG_BYTES_MAX)

    def write_skipped(self, first: int, last: int) -> None:
        self.output.write_bytes(_encode({"slot": first, "skipped_through": last, "reason": "snapshot"}) + b"\n")

    def write_commands(self, slot: int, commands: Commands) -> None:
        lines = []
        for current_slot, command in enumerate(commands, slot):
            line: dict[str, object]
            if command is None:
                line = {"slot": current_slot, "op": None}
            else:
                line = {"slot": current_slot, "client": command.client, "seq": command.seq, "op": to_json(command.op)}
                if isinstance(command, KeyedCommand):
                    line["idempotency_key"] = command.idempotency_key
                if isinstance(command, TimedCommand | TimedKeyedCommand):
                    line["time_ms"] = command.time_ms
            lines.append(escape_json(_encode(line)) + b"\n")
        self.output.write_bytes(b"".join(lines))


def _recover_next_slot(fd: int) -> int:
    """Return the slot after the last one in the file, and remove a line that a crash has left incomplete."""
    info = os.fstat(fd)
    if not stat.S_ISREG(info.st_mode):  # Reading a pipe would consume its data.
        return 0
    *lines, incomplete = os.pread(fd, TAIL_BYTES, max(info.st_size - TAIL_BYTES, 0)).split(b"\n")
    if incomplete and b'{"slot":'.startswith(incomplete[:8]):  # Never truncate what another program wrote.
        os.ftruncate(fd, info.st_size - len(incomplete))
    for line in reversed(lines):
        if match := _LAST_SLOT.match(line):
            return int(match[1]) + 1
    return 0


def _format_drop_notice(count: int) -> str:
    return f'{{"lost":{count}}}\n'


def read_applied(path: Path) -> dict[Slot, dict[str, Any]]:
    """Read the commands of an applied-command log by slot, ignoring an incomplete last line."""
    entries: dict[Slot, dict[str, Any]] = {}
    for line in path.read_bytes().split(b"\n")[:-1]:
        entry = msgspec.json.decode(line, type=dict[str, Any])
        if "op" in entry:
            entries[Slot(entry["slot"])] = entry
    return entries
