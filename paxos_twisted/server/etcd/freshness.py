"""What a node may claim about the cluster: its term, and whether it may answer from its own state."""

from collections.abc import Callable
from typing import Final

from paxos_twisted.apps.etcd.operations import Failure, LeaseTimeToLive
from paxos_twisted.apps.etcd.state_machine import TIME_ORIGIN_MS
from paxos_twisted.common.incarnation import extract_start_ms
from paxos_twisted.common.types import NO_NODE
from paxos_twisted.server.epoch.assemble import NodeComponents
from paxos_twisted.server.etcd import failures
from paxos_twisted.server.etcd.conversion import ResponseFactory
from paxos_twisted.server.etcd.submission import LINEARIZABLE, Submitter

GRACE_PERIOD_S: Final = 3.0
"""Time for which a node that is not ready keeps its calls, so that an election ends none."""

WAITERS_MAX: Final = 16_384

TERMS_PER_MS: Final = 1 << 22
TERMS_PER_EPOCH: Final = 1 << 30


def compute_term(incarnation: str, epoch: int, rnd: int) -> int:
    """Return a number that grows with the round, the epoch and the incarnation. It fits in 63 bits until 2094.

    Rounds restart in each epoch, and epochs in each incarnation. An epoch has room for a million elections, and an
    incarnation for four epochs per second of its life.

    The term is computed because a replicated counter would need a command after each election, and a restore would set
    it back.
    """
    age_ms = max(extract_start_ms(incarnation) - TIME_ORIGIN_MS, 0)
    return min(age_ms * TERMS_PER_MS + epoch * TERMS_PER_EPOCH + min(rnd + 2, TERMS_PER_EPOCH), 2**63 - 1)


class FreshnessMonitor:
    """Observer of the node's readiness, which also keeps the term in the response headers up to date."""

    def __init__(self, components: NodeComponents, submitter: Submitter, responses: ResponseFactory) -> None:
        self.components = components
        self.is_ready = False
        """Whether the node was ready at the last `update`."""
        self.outage: Failure | None = None
        """The error for new and open calls, if any. `NO_LEADER` applies only to calls that require a leader."""
        self._submitter = submitter
        self._responses = responses
        self._has_been_ready = False
        self._ready_at = self._excused_at = 0.0
        self._reported: tuple[int, int] | None = None  # The epoch and round of the term.
        self._waiters: list[Callable[[Failure | None], None]] = []
        self._is_reading = False
        submitter.on_confirmed = self._update_term

    @property
    def may_answer_locally(self) -> bool:
        """Whether watches and serializable reads need not wait. As in etcd, they continue without a quorum."""
        return self.is_ready or (self._has_been_ready and self.components.driver.leader == NO_NODE)

    def update(self, now: float) -> None:
        """Evaluate the node's readiness. `now` is in seconds since construction."""
        driver = self.components.driver
        availability = self.components.clients.availability
        self.is_ready = availability.not_ready_reason() is None
        if self.is_ready or driver.leader in (NO_NODE, driver.node):
            self._excused_at = now
        if self.is_ready:
            self._ready_at = now
            self._has_been_ready = True
            self.outage = None
            if self._reported is None:
                self._update_term()
            elif self._reported != (driver.state.epoch, driver.engine.round) and not self._is_reading:
                self._start_read()
        elif availability.cluster_conflict or (driver.leader == NO_NODE and availability.is_removed()):
            self.outage = failures.STOPPED
        elif now - self._excused_at >= GRACE_PERIOD_S:
            self.outage = failures.BEHIND
        elif now - self._ready_at >= GRACE_PERIOD_S:
            self.outage = failures.NO_LEADER if driver.join_guard.is_participating else failures.STOPPED
        else:
            self.outage = None

    def _update_term(self) -> None:
        """Report the leader's term from now on, because a quorum has just confirmed this node's state."""
        driver = self.components.driver
        if self._reported != (latest := (driver.state.epoch, driver.engine.round)) and driver.leader != NO_NODE:
            self._reported = latest
            self._responses.raise_term(compute_term(driver.state.incarnation, *latest))

    def synchronize(self, callback: Callable[[Failure | None], None]) -> None:
        """Call `callback(None)` once this node has applied all writes acknowledged so far, or pass it a failure."""
        if len(self._waiters) >= WAITERS_MAX:
            callback(failures.TIMED_OUT)
            return
        self._waiters.append(callback)
        if not self._is_reading:
            self._start_read()

    def _start_read(self) -> None:
        waiters, self._waiters = self._waiters, []
        self._is_reading = True
        self._submitter.submit(0, self, LeaseTimeToLive(0), LINEARIZABLE, self._on_read, waiters)

    def _on_read(self, waiters: list[Callable[[Failure | None], None]], result: object) -> None:
        self._is_reading = False
        if self._waiters:
            self._start_read()
        for callback in waiters:
            callback(failures.TIMED_OUT if isinstance(result, Failure) else None)
