"""Timestamps and deadlines, evaluated on the proposing node.

Applications observe time only through the log, which keeps them deterministic.
"""

from random import Random
from typing import Any, Final

import msgspec

from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.protocol.command import CLIENT_ID_MAX, Command
from paxos_twisted.replica.cluster_clock import AgreedTime
from paxos_twisted.statemachine.application import Application

DUE_EVERY_MS: Final = 100
"""Interval between polls for due operations. It bounds how late an auction closes while there is a leader."""

DUE_AGAIN_MS: Final = 1000
"""Time after which an operation that is still due is proposed again.

The first proposal may have been lost in a leader change, or its session may have expired.
"""

_encode = msgspec.msgpack.Encoder().encode

Proposal = tuple[bytes, Command[Any]]
"""A command in encoded and decoded form."""


class ProposerTime:
    """Source of timestamps and due operations for one node's application.

    Args:
        application: The replicated application.
        cluster_clock: The source of wall-clock time.
        rng: Generates the client IDs under which due operations are proposed.
    """

    def __init__(self, application: Application, date: AgreedTime, rng: Random) -> None:
        self.stamps = application.stamps
        self.has_deadlines = application.has_deadlines
        self.proposed = 0
        """Number of due operations proposed so far."""
        self._application = application
        self.date = date
        self._rng = rng
        self._client = ClientId(0)
        self._birth = -1
        self._seq = 0
        self._next_ms = 0
        self._under_way: dict[Any, int] = {}  # Due operation -> time of its last proposal.

    def stamp(self, command: Command[Any]) -> Proposal:
        """Return the command with the current cluster time stamped into its operation."""
        op = self._application.stamp(command.op, self.date())
        stamped: Command[Any] = Command(command.client, command.birth, command.seq, command.ack, op)
        return _encode(stamped), stamped

    def due(self, now_ms: int, applied: Slot) -> list[Proposal]:
        """Return the unstamped commands to propose, given the monotonic time and the last applied slot."""
        if now_ms < self._next_ms or not self.date.is_known:
            return []
        self._next_ms = now_ms + DUE_EVERY_MS
        ops = self._application.due(self.date())
        if not ops and not self._under_way:
            return []
        proposed = {op: self._under_way[op] for op in ops if op in self._under_way}
        wanted = [op for op in ops if now_ms - proposed.get(op, now_ms - DUE_AGAIN_MS) >= DUE_AGAIN_MS]
        if any(op in proposed for op in wanted) or not self._seq:
            self._client = ClientId(self._rng.randint(1, CLIENT_ID_MAX))
            self._birth, self._seq = applied, 0
        self._under_way = proposed | dict.fromkeys(wanted, now_ms)
        return [self._proposal(op) for op in wanted]

    def _proposal(self, op: Any) -> Proposal:
        self._seq += 1
        self.proposed += 1
        # No client awaits the result, so each command acknowledges all its predecessors.
        command: Command[Any] = Command(self._client, self._birth, self._seq, self._seq, op)
        return _encode(command), command
