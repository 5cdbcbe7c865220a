"""A diagnostic log of every command that the node applies, as JSON Lines in slot order.

For example::

    {"slot":17,"client":5,"seq":2,"op":{"kind":"post","room":"hall",…}}
    {"slot":18,"op":null}                                             a no-op

The file is not part of the node's durable state. It is never fsynced, and a restarted node appends the slots that it
replays, so the last line for a slot is authoritative. All replicas write identical lines for a slot.

A full or stalled disk does not stop the node. A line such as `{"lost":3}` reports the number of dropped writes.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from paxos_twisted.apps.struct_json import to_json
from paxos_twisted.common.limits import APPLIED_LOG_BYTES_MAX
from paxos_twisted.common.nonblocking_output import FileDescriptorWriter, NonBlockingWriter
from paxos_twisted.common.sanitize import escape_json
from paxos_twisted.common.types import Slot
from paxos_twisted.protocol.command import Command, KeyedCommand, TimedCommand, TimedKeyedCommand

_encode = msgspec.json.Encoder().encode


class AppliedLog:
    """Non-blocking writer of the applied-command log."""

    def __init__(self, path: Path) -> None:
        """Open `path` for appending.

        Raises:
            OSError: The file cannot be opened for writing.
        """
        # Use O_RDWR because opening a FIFO write-only blocks until it has a reader.
        fd = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o666)
        self.output = NonBlockingWriter(FileDescriptorWriter(fd).write, _format_drop_notice, APPLIED_LOG_BYTES_MAX)

    def on_applied(self, slot: Slot, commands: Sequence[Command[Any] | None]) -> None:
        """Log commands that were applied in consecutive slots, starting at `slot`."""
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


def _format_drop_notice(count: int) -> str:
    return f'{{"lost":{count}}}\n'


def read_applied(path: Path) -> dict[Slot, dict[str, Any]]:
    """Read an applied-command log into entries keyed by slot, ignoring an incomplete last line."""
    entries: dict[Slot, dict[str, Any]] = {}
    for line in path.read_bytes().split(b"\n")[:-1]:
        entry = msgspec.json.decode(line, type=dict[str, Any])
        if "slot" in entry:
            entries[Slot(entry["slot"])] = entry
    return entries
