"""What a node proposes by itself, because the time has come."""

from typing import TYPE_CHECKING

from paxos_twisted.consensus.engine import Batch
from paxos_twisted.protocol.command import WEIGH
from paxos_twisted.replica.proposer_time import ProposerTime

if TYPE_CHECKING:
    from paxos_twisted.replica.driver import Driver

BARRIER_STEP_MS = 1000
"""Replicas propose the end of a generation of sessions this far apart; the first one is nearly always enough."""

OVERDUE_SESSIONS = 32_768
"""When so many new sessions wait for barriers, all replicas propose at once: the first one may be dead."""


class Chores:
    """The deadlines of the application, the end of a generation of sessions, and the weighing of users."""

    def __init__(self, driver: "Driver", time: ProposerTime | None) -> None:
        self._driver = driver
        self._due = time.due if time is not None and time.has_deadlines else None
        self._barrier_ms: int | None = None
        self._generation = 0  # in which that time was set

    def propose_due(self, now_ms: int) -> None:
        """What the application wants to happen by now."""
        if self._due is not None and self._driver.engine.takes_commands:
            self._driver.contain("propose", self._propose_due, now_ms)

    def _propose_due(self, now_ms: int) -> None:
        driver = self._driver
        assert self._due is not None
        for raw, command in self._due(now_ms, driver.state.birth):
            driver.on_request(raw, command)

    def propose_barrier_if_due(self, now_ms: int) -> None:
        """End a generation of sessions, or weigh the users: one replica after the other may, so that few do at once."""
        driver = self._driver
        wanted = driver.state.barrier if driver.state.wants_barrier else WEIGH if driver.state.wants_weighing else None
        if wanted is None:
            self._barrier_ms = None
            return
        if self._barrier_ms is None or self._generation != driver.state.birth:  # one barrier may not be enough
            self._generation = driver.state.birth
            nodes = sorted(driver.addresses)
            rank = (nodes.index(driver.node) - driver.state.birth) % len(nodes)
            is_overdue = driver.state.sessions.opened >= OVERDUE_SESSIONS
            self._barrier_ms = now_ms if is_overdue else now_ms + rank * BARRIER_STEP_MS
        if now_ms >= self._barrier_ms and driver.engine.takes_commands:
            self._barrier_ms = now_ms + len(driver.addresses) * BARRIER_STEP_MS
            driver.engine.on_propose(Batch(wanted, 1))
