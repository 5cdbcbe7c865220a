"""Batching of commands into runs, including those that a node proposes on a timer."""

from collections.abc import Callable, Sequence
from typing import Any

from paxos_twisted.common.limits import (
    PROPOSED_BYTES_MAX,
)
from paxos_twisted.consensus.engine import Batch, Engine
from paxos_twisted.protocol.client import NoLeader, Reply
from paxos_twisted.protocol.command import RECOMPUTE_USAGE, Command, Run
from paxos_twisted.replica.config import ReplicaConfig
from paxos_twisted.replica.interfaces import ReplicaIO
from paxos_twisted.replica.status import RETRY_AFTER_MS
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.statemachine.replicated_state import ReplicatedState

DECODED_COMMANDS_MAX = 32_768
"""Maximum number of commands cached in decoded form. An evicted run is decoded again when applied."""

PIGGYBACK_TIMEOUT_MS = 200
"""Idle time after which a piggybacked command stops waiting for client commands."""

BARRIER_STAGGER_MS = 1000
"""Delay between successive replicas' barrier proposals. The first proposal almost always suffices."""

URGENT_BARRIER_SESSIONS = 32_768
"""Number of new sessions at which replicas stop staggering barrier proposals, in case the first in line is down."""

Entry = Command[Any] | None


class ProposalQueue:
    """Queue that batches commands until they are proposed and caches them, decoded, until they are decided.

    Args:
        config: The replica's settings.
        engine: Receives the runs.
        state: Determines which commands the node must propose on its own.
        io: Provides the clocks and the host.
        on_proposed: Receives the size in bytes of each proposed run.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        engine: Engine,
        state: ReplicatedState,
        io: ReplicaIO,
        on_proposed: Callable[[int], None],
    ) -> None:
        self.uses_time = io.time is not None and io.time.uses_time
        """Whether client commands must pass through `stamp_and_add`."""
        self.has_deadlines = io.time is not None and io.time.has_deadlines
        """Whether applied commands must be reported to `on_applied`."""
        self.has_due_backlog = False
        """Whether `propose_due` has more to propose without waiting for a tick."""
        self._config = config
        self._run_bytes = config.limits.run_bytes
        self._engine = engine
        self._state = state
        self._clock = io.clock
        self._time = io.time
        self._flush_soon = io.host.flush_soon
        self._on_event = io.host.on_event
        self._on_proposed = on_proposed
        self._now_ms = 0
        self._piggyback: Callable[[], None] | None = None
        self._bodies: list[bytes] = []
        self._commands: list[Entry] = []
        self._bytes = 0
        self._last_run_length = 0
        self._previous_length = 0  # Queue length when the proposal was last deferred.
        self._last_proposal_ms = 0
        # Locally proposed runs: encoded body -> (decoded commands, proposal time).
        self._decoded: dict[bytes, tuple[list[Entry], float]] = {}
        self._decoded_count = 0
        self._decoded_bytes = 0
        self._barrier_due_ms: int | None = None
        self._generation = 0  # The generation in which the barrier was scheduled.

    def on_tick(self, now_ms: int) -> None:
        """Record the monotonic time."""
        self._now_ms = now_ms

    @property
    def pending_count(self) -> int:
        """The number of commands that are queued, or proposed but not decided."""
        return len(self._commands) + self._engine.pending_count

    def estimate_bytes(self, count: int) -> int:
        """Estimate the size of `count` commands from the average of the cached ones, rounding up."""
        return -(-count * self._decoded_bytes // self._decoded_count) if self._decoded_count else 0

    # Batching

    def fits(self, body: Run) -> bool:
        """Return whether `body` fits in the current run."""
        return self._bytes + len(body) <= self._run_bytes

    def add(self, body: Run, commands: Sequence[Entry]) -> None:
        """Enqueue commands, first proposing the current run if they do not fit."""
        if self._bytes + len(body) > self._run_bytes:
            self.propose()
        self._bodies.append(body)
        self._commands += commands
        self._bytes += len(body)
        self._flush_soon()

    def stamp_and_add(self, raw: bytes, command: Command[Any]) -> Reply | None:
        """Enqueue one command, with a timestamp if the application needs it.

        Returns:
            None on success, or the reply for the client if the node does not know the time yet.
        """
        if self._time is not None and self.uses_time:
            if not self._time.cluster_clock.is_ready:
                # This node has only its own clock so far. If that clock were a year ahead, the timestamp would enter
                # the log, and every replica would act on it, for example by closing an auction early.
                text = f"node {self._config.node} has just started or woken, and awaits clock readings from peers"
                return NoLeader(command.client, command.seq, RETRY_AFTER_MS, text)
            raw, command = self._time.stamp(raw, command)
        self.add(raw, (command,))
        return None

    def piggyback(self, add_command: Callable[[], None]) -> None:
        """Call `add_command` just before the next run is proposed, so that its command needs no separate write."""
        if self._piggyback is not None:
            self.propose()
        self._piggyback = add_command
        self._flush_soon()

    def flush(self) -> None:
        """Propose the current run at the end of a turn, unless waiting is likely to yield a larger batch."""
        if self._bodies:
            if not self._should_keep_batching and not self._defer_if_growing():
                self.propose()
        elif self._piggyback is not None and self._now_ms - self._last_proposal_ms >= PIGGYBACK_TIMEOUT_MS:
            self.propose()

    def propose(self) -> None:
        """Propose the current run immediately."""
        if self._piggyback is not None:
            piggyback, self._piggyback = self._piggyback, None
            piggyback()
        if not self._bodies:
            return
        body = b"".join(self._bodies)
        commands = self._commands
        self._bodies = []
        self._commands = []
        self._bytes = 0
        self._last_run_length = len(commands)
        self._previous_length = 0
        self._submit(body, commands)

    def _submit(self, body: bytes, commands: list[Entry]) -> None:
        """Submit a run directly to the engine and cache its decoded commands."""
        self.pop_decoded(body)  # A client retry may have cached identical bytes.
        self._last_proposal_ms = self._now_ms
        now_s = self._clock()
        self._decoded[body] = commands, now_s
        self._decoded_count += len(commands)
        self._decoded_bytes += len(body)
        # Runs that the engine splits or merges never match their cache entries, which must be evicted here.
        while self._decoded_count > DECODED_COMMANDS_MAX or self._decoded_bytes > PROPOSED_BYTES_MAX:
            self.pop_decoded(next(iter(self._decoded)))
        self._on_proposed(len(body))
        self._engine.on_clock(now_s)
        self._engine.on_propose(Batch(body, len(commands)))

    def pop_decoded(self, body: bytes) -> tuple[list[Entry], float] | None:
        """Remove and return a run's cached commands and proposal time, or None if it is not cached."""
        decoded = self._decoded.pop(body, None)
        if decoded is not None:
            self._decoded_count -= len(decoded[0])
            self._decoded_bytes -= len(body)
        return decoded

    @property
    def _should_keep_batching(self) -> bool:
        """Whether to keep batching because an earlier run is in flight.

        The overhead of a run equals that of about fifty commands. Batching ends at the next tick, so that runs are
        still pipelined over high-latency links.
        """
        engine = self._engine
        return self._last_proposal_ms == self._now_ms and engine.pending_count > 0 and engine.accepts_proposals

    def _defer_if_growing(self) -> bool:
        """Defer the proposal by a turn if over a quarter of the batch is new, and return whether it was deferred.

        Clients that received their replies together send their next requests in quick succession, and should share a
        run again.
        """
        count = len(self._commands)
        growth = count - self._previous_length
        self._previous_length = count
        if growth <= count // 4 or max(count, self._last_run_length) == 1:
            return False
        self._flush_soon()
        return True

    # Proposals on a timer

    def propose_due(self, now_ms: int) -> None:
        """Enqueue the application operations whose deadline has passed."""
        self.has_due_backlog = False
        if self._time is None or not (self._time.has_deadlines and self._engine.accepts_proposals):
            return
        try:
            proposals = self._time.poll_due(now_ms, self._state.session_start, self._state.applied, self.pending_count)
        except Exception as error:
            self._on_event(ApplicationFailed.from_exception("propose", error, (now_ms,)))
            return
        for raw, command in proposals:
            self.stamp_and_add(raw, command)

    def on_applied(self, commands: Sequence[Entry], seconds: float) -> None:
        """Continue with a backlog of due operations in the next turn, if these commands end the previous batch."""
        assert self._time is not None
        if self._time.on_applied(commands, seconds):
            self.has_due_backlog = True
            self._flush_soon()

    def propose_barrier_if_due(self, now_ms: int) -> None:
        """Propose a session barrier or usage update if needed, staggered across replicas to avoid duplicates."""
        state = self._state
        config = self._config
        command = state.barrier if state.needs_barrier else RECOMPUTE_USAGE if state.needs_usage_update else None
        if command is None:
            self._barrier_due_ms = None
            return
        # Several barriers may be needed in a row.
        if self._barrier_due_ms is None or self._generation != state.session_start:
            self._generation = state.session_start
            nodes = sorted(config.addresses)
            rank = (nodes.index(config.node) - state.session_start) % len(nodes)
            is_overdue = state.sessions.new_session_count >= URGENT_BARRIER_SESSIONS
            self._barrier_due_ms = now_ms if is_overdue else now_ms + rank * BARRIER_STAGGER_MS
        if now_ms >= self._barrier_due_ms and self._engine.accepts_proposals:
            self._barrier_due_ms = now_ms + len(config.addresses) * BARRIER_STAGGER_MS
            self._engine.on_propose(Batch(command, 1))
