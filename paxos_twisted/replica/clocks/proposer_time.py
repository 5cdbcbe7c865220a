"""Timestamps and deadlines, evaluated on the proposing node.

Applications observe time only through the log, which keeps them deterministic.
"""

from collections.abc import Sequence
from random import Random
from typing import Any, Final, NamedTuple

import msgspec

from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.protocol.command import CLIENT_ID_MAX, Command, add_time
from paxos_twisted.replica.clocks.cluster_clock import ClusterClock
from paxos_twisted.replica.clocks.due_pacer import DuePacer
from paxos_twisted.statemachine.optional import HasDeadlines, Timestamped, has_deadlines
from paxos_twisted.statemachine.state_machine import StateMachine

DUE_POLL_INTERVAL_MS: Final = 100
"""Interval between polls for due operations. It bounds how late an auction closes while there is a leader."""

DUE_RETRY_INTERVAL_MS: Final = 1000
"""Time after which an operation that is still due is proposed again, unless it may still be queued.

The first proposal may have been lost in a leader change, or its session may have expired.
"""

_encode = msgspec.msgpack.Encoder().encode

Proposal = tuple[bytes, Command[Any]]
"""A command in encoded and decoded form."""


class _Attempt(NamedTuple):
    """The latest proposal of a due operation."""

    time_ms: int
    """The monotonic time of the proposal."""
    expected_slot: int
    """The slot by which it is applied, unless it is lost."""


class ProposerTimeSource:
    """Source of timestamps and due operations for one node's application.

    Args:
        application: The replicated application.
        cluster_clock: The source of wall-clock time.
        rng: Generates the client IDs under which due operations are proposed.
    """

    def __init__(self, application: StateMachine, cluster_clock: ClusterClock, rng: Random) -> None:
        self.uses_time = isinstance(application, Timestamped)
        self.has_deadlines = has_deadlines(application)
        self.proposed_count = 0
        """Number of due operations proposed so far."""
        self._application = application
        self.cluster_clock = cluster_clock
        self._rng = rng
        self._client = ClientId(0)
        self._session_start = -1
        self._seq = 0
        self._next_poll_ms = 0
        self._in_flight: dict[Any, _Attempt] = {}  # The operations that were proposed and are still due.
        self._pacer = DuePacer()

    def stamp(self, raw: bytes, command: Command[Any]) -> Proposal:
        """Return a request with the current cluster time added. The cluster clock must be ready."""
        return add_time(raw, command, self.cluster_clock())

    def poll_due(self, now_ms: int, session_start: Slot, applied: int = 0, pending_count: int = 0) -> list[Proposal]:
        """Return the unstamped commands to propose.

        Args:
            now_ms: The monotonic time.
            session_start: The value of `ReplicatedState.session_start`.
            applied: The last applied slot.
            pending_count: The number of this node's undecided commands. On a slow link, they can take many seconds.
        """
        # Until the clock is ready, it may show the local time. If that is a day ahead, a day's timers would look due.
        if now_ms < self._next_poll_ms or not self.cluster_clock.is_ready:
            return []
        self._next_poll_ms = now_ms + DUE_POLL_INTERVAL_MS
        application = self._application
        ops = application.due_operations(self.cluster_clock()) if isinstance(application, HasDeadlines) else ()
        if not ops and not self._in_flight:
            return []
        in_flight = {op: self._in_flight[op] for op in ops if op in self._in_flight}
        # An operation stays due until it is applied. Behind a long queue, that can take more than the retry interval,
        # and proposing it again would only lengthen the queue.
        waiting = {
            op
            for op, attempt in in_flight.items()
            if now_ms - attempt.time_ms < DUE_RETRY_INTERVAL_MS or (pending_count and applied < attempt.expected_slot)
        }
        to_propose = self._pacer.select(ops, waiting)
        # The earlier attempt may have been rejected because its session had expired. In that session, every retry would
        # be rejected too, and the timer would never fire.
        is_retry = any(op in in_flight for op in to_propose)
        if is_retry or not self._seq:
            self._start_session(session_start)
        attempt = _Attempt(now_ms, applied + pending_count + len(to_propose))
        self._in_flight = in_flight | dict.fromkeys(to_propose, attempt)
        return [self._make_proposal(op) for op in to_propose]

    def on_applied(self, commands: Sequence[Command[Any] | None], seconds: float) -> bool:
        """Record that a batch took `seconds` to apply, and return whether `poll_due` should be called again now."""
        if not self._pacer.has_unapplied:
            return False
        ops = [command.op for command in commands if command is not None and command.client == self._client]
        if not ops or not self._pacer.on_applied(ops, seconds * len(ops) / len(commands)):
            return False
        self._next_poll_ms = 0
        return True

    def _start_session(self, session_start: Slot) -> None:
        self._client = ClientId(self._rng.randint(1, CLIENT_ID_MAX))
        self._session_start = session_start
        self._seq = 0

    def _make_proposal(self, op: Any) -> Proposal:
        self._seq += 1
        self.proposed_count += 1
        # No client awaits the result, so each command acknowledges all its predecessors.
        command: Command[Any] = Command(self._client, self._session_start, self._seq, self._seq, op)
        return _encode(command), command
