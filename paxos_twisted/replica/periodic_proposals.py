"""Commands that a node proposes on a timer, without a client request."""

from typing import TYPE_CHECKING

from paxos_twisted.consensus.engine import Batch
from paxos_twisted.protocol.command import WEIGH
from paxos_twisted.replica.proposer_time import ProposerTime

if TYPE_CHECKING:
    from paxos_twisted.replica.driver import Driver

BARRIER_STEP_MS = 1000
"""Delay between successive replicas' barrier proposals. The first proposal almost always suffices."""

OVERDUE_SESSIONS = 32_768
"""Number of new sessions at which all replicas propose a barrier at once, in case the first is down."""


class Chores:
    """Proposer of due application operations, session barriers and quota usage updates."""

    def __init__(self, driver: "Driver", time: ProposerTime | None) -> None:
        self._driver = driver
        self._due = time.due if time is not None and time.has_deadlines else None
        self._barrier_ms: int | None = None
        self._generation = 0  # The generation in which the barrier was scheduled.

    def propose_due(self, now_ms: int) -> None:
        """Propose the application operations whose deadline has passed."""
        if self._due is not None and self._driver.engine.takes_commands:
            self._driver.contain("propose", self._propose_due, now_ms)

    def _propose_due(self, now_ms: int) -> None:
        driver = self._driver
        assert self._due is not None
        for raw, command in self._due(now_ms, driver.state.birth):
            driver.on_request(raw, command)

    def propose_barrier_if_due(self, now_ms: int) -> None:
        """Propose a session barrier or usage update if needed, staggered across replicas to avoid duplicates."""
        driver = self._driver
        wanted = driver.state.barrier if driver.state.wants_barrier else WEIGH if driver.state.wants_weighing else None
        if wanted is None:
            self._barrier_ms = None
            return
        # Several barriers may be needed in a row.
        if self._barrier_ms is None or self._generation != driver.state.birth:
            self._generation = driver.state.birth
            nodes = sorted(driver.addresses)
            rank = (nodes.index(driver.node) - driver.state.birth) % len(nodes)
            is_overdue = driver.state.sessions.opened >= OVERDUE_SESSIONS
            self._barrier_ms = now_ms if is_overdue else now_ms + rank * BARRIER_STEP_MS
        if now_ms >= self._barrier_ms and driver.engine.takes_commands:
            self._barrier_ms = now_ms + len(driver.addresses) * BARRIER_STEP_MS
            driver.engine.on_propose(Batch(wanted, 1))
