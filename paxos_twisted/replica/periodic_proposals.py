"""Commands that a node proposes on a timer, without a client request."""

from typing import TYPE_CHECKING

from paxos_twisted.consensus.engine import Batch
from paxos_twisted.protocol.command import RECOMPUTE_USAGE
from paxos_twisted.replica.proposer_time import ProposerTimeSource

if TYPE_CHECKING:
    from paxos_twisted.replica.driver import Driver

BARRIER_STAGGER_MS = 1000
"""Delay between successive replicas' barrier proposals. The first proposal almost always suffices."""

URGENT_BARRIER_SESSIONS = 32_768
"""Number of new sessions at which replicas stop staggering barrier proposals, in case the first in line is down."""


class PeriodicProposer:
    """Scheduler that proposes due application operations, session barriers and quota usage updates."""

    def __init__(self, driver: "Driver", time: ProposerTimeSource | None) -> None:
        self._driver = driver
        self._poll_due = time.poll_due if time is not None and time.has_deadlines else None
        self._barrier_due_ms: int | None = None
        self._generation = 0  # The generation in which the barrier was scheduled.

    def propose_due(self, now_ms: int) -> None:
        """Propose the application operations whose deadline has passed."""
        if self._poll_due is not None and self._driver.engine.accepts_proposals:
            self._driver.call_guarded("propose", self._propose_due, now_ms)

    def _propose_due(self, now_ms: int) -> None:
        driver = self._driver
        assert self._poll_due is not None
        for raw, command in self._poll_due(now_ms, driver.state.session_start):
            driver.on_request(raw, command)

    def propose_barrier_if_due(self, now_ms: int) -> None:
        """Propose a session barrier or usage update if needed, staggered across replicas to avoid duplicates."""
        driver = self._driver
        command = (
            driver.state.barrier
            if driver.state.needs_barrier
            else RECOMPUTE_USAGE
            if driver.state.needs_usage_update
            else None
        )
        if command is None:
            self._barrier_due_ms = None
            return
        # Several barriers may be needed in a row.
        if self._barrier_due_ms is None or self._generation != driver.state.session_start:
            self._generation = driver.state.session_start
            nodes = sorted(driver.addresses)
            rank = (nodes.index(driver.node) - driver.state.session_start) % len(nodes)
            is_overdue = driver.state.sessions.new_session_count >= URGENT_BARRIER_SESSIONS
            self._barrier_due_ms = now_ms if is_overdue else now_ms + rank * BARRIER_STAGGER_MS
        if now_ms >= self._barrier_due_ms and driver.engine.accepts_proposals:
            self._barrier_due_ms = now_ms + len(driver.addresses) * BARRIER_STAGGER_MS
            driver.engine.on_propose(Batch(command, 1))
