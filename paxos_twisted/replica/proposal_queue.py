"""Batching of client commands into runs, and the admission budget that bounds queuing delay."""

from collections import deque
from collections.abc import Callable, Sequence
from math import ceil
from typing import Any

from paxos_twisted.common.limits import (
    BUSY_COMMANDS,
    CHEAP_RESERVE_BYTES,
    CHEAP_RESERVE_COST,
    PROPOSED_BYTES_MAX,
    Limits,
)
from paxos_twisted.consensus.engine import Batch, Engine
from paxos_twisted.protocol.command import Command, OpBatch, Run
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.replica.reads import ReadCoordinator
from paxos_twisted.replica.snapshots import SnapshotManager
from paxos_twisted.replica.writes import WriteQueue

DECODED_COMMANDS_MAX = 32_768
"""Maximum number of commands cached in decoded form. An evicted run is decoded again when applied."""

PIGGYBACK_TIMEOUT_MS = 200
"""Idle time after which a piggybacked command stops waiting for client commands."""

Entry = Command[Any] | OpBatch[Any] | None


class ProposalQueue:
    """Queue that batches commands until they are proposed and caches them, decoded, until they are decided.

    Args:
        engine: Receives the runs.
        apply_queue: Decided commands, which count against the budget until they are applied.
        writes: The disk write queue, a source of backpressure.
        snapshots: The snapshot manager, a source of backpressure.
        reads: Pending reads, which count against the budget.
        max_cost: This node's share of `Limits.inflight_cost`.
        limits: Resource limits.
        clock: Returns monotonic time in seconds.
        flush_soon: Schedules a flush of the driver.
    """

    def __init__(
        self,
        *,
        engine: Engine,
        apply_queue: ApplyQueue,
        writes: WriteQueue,
        snapshots: SnapshotManager,
        reads: ReadCoordinator,
        max_cost: int,
        limits: Limits,
        clock: Callable[[], float],
        flush_soon: Callable[[], None],
    ) -> None:
        self.limits = limits
        self.now_ms = 0
        """The time of the last tick."""
        self.piggyback: Callable[[], None] | None = None
        """One-shot callback that appends a command to the next run, so that it needs no separate write."""
        self._engine = engine
        self._apply_queue = apply_queue
        self._writes = writes
        self._snapshots = snapshots
        self._reads = reads
        self._max_cost = max_cost
        self._clock = clock
        self._flush_soon = flush_soon
        self._bodies: list[bytes] = []
        self._commands: list[Entry] = []
        self._bytes = 0
        self._last_run_length = 0
        self._previous_length = 0  # Queue length when the proposal was last deferred.
        self._last_proposal_ms = 0
        # Locally proposed runs: encoded body -> (decoded commands, proposal time).
        self._decoded: dict[bytes, tuple[list[Entry], float]] = {}
        self._decoded_count = self._decoded_bytes = 0
        # Cost accounting for admitted commands that have not been applied, in arrival order.
        self._admitted_count = self._inflight_cost = 0
        self._costs: deque[tuple[int, int]] = deque()  # (cumulative command count, cost of the batch)
        self._throttled_until_ms = 0
        self._tick_cost = 0  # Cost admitted since the last tick.

    def on_tick(self, now_ms: int) -> None:
        """Record the monotonic time and reset the per-tick cost."""
        self.now_ms, self._tick_cost = now_ms, 0

    # Batching

    def fits(self, body: Run) -> bool:
        """Return whether `body` fits in the current run."""
        return self._bytes + len(body) <= self.limits.run_bytes

    def add(self, body: Run, commands: Sequence[Entry]) -> None:
        """Enqueue commands, first proposing the current run if they do not fit."""
        if self._bytes + len(body) > self.limits.run_bytes:
            self.propose()
        self._bodies.append(body)
        self._commands += commands
        self._bytes += len(body)
        self._flush_soon()

    def flush(self) -> None:
        """Propose the current run at the end of a turn, unless waiting is likely to yield a larger batch."""
        if self._bodies:
            if not self._should_keep_batching and not self._defer_if_growing():
                self.propose()
        elif self.piggyback is not None and self.now_ms - self._last_proposal_ms >= PIGGYBACK_TIMEOUT_MS:
            self.propose()

    def propose(self) -> None:
        """Propose the current run immediately."""
        if self.piggyback is not None:
            piggyback, self.piggyback = self.piggyback, None
            piggyback()
        if not self._bodies:
            return
        body, commands = b"".join(self._bodies), self._commands
        self._bodies, self._commands, self._bytes = [], [], 0
        self._last_run_length, self._previous_length = len(commands), 0
        self.submit(body, commands)

    def submit(self, body: bytes, commands: list[Entry], *, avoid_split: bool = False) -> None:
        """Submit a run directly to the engine and cache its decoded commands."""
        self.pop_decoded(body)  # A client retry may have cached identical bytes.
        self._last_proposal_ms = self.now_ms
        self._decoded[body] = commands, self._clock()
        self._decoded_count += len(commands)
        self._decoded_bytes += len(body)
        # Runs that the engine splits or merges never match their cache entries, which must be evicted here.
        while self._decoded_count > DECODED_COMMANDS_MAX or self._decoded_bytes > PROPOSED_BYTES_MAX:
            self.pop_decoded(next(iter(self._decoded)))
        self._snapshots.proposed_bytes += len(body)
        self._engine.on_propose(Batch(body, len(commands), avoid_split))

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
        return self._last_proposal_ms == self.now_ms and engine.pending_count > 0 and engine.accepts_proposals

    def _defer_if_growing(self) -> bool:
        """Defer the proposal by a turn if over a quarter of the batch is new, and return whether it was deferred.

        Clients that received their replies together send their next requests in quick succession, and should share a
        run again.
        """
        count = len(self._commands)
        growth, self._previous_length = count - self._previous_length, count
        if growth <= count // 4 or max(count, self._last_run_length) == 1:
            return False
        self._flush_soon()
        return True

    # Admission control

    def throttle(self, duration_ms: int) -> None:
        """Limit admission to `Limits.throttled_cost_per_tick` for `duration_ms`."""
        self._throttled_until_ms = self.now_ms + duration_ms

    def charge(self, count: int, cost: int) -> None:
        """Charge `count` admitted commands with a total of `cost` to the budget."""
        cost = min(cost, self._max_cost)  # Cap the charge, so that one expensive request cannot block cheap ones.
        self._admitted_count += count
        self._inflight_cost += cost
        self._tick_cost += cost
        self._costs.append((self._admitted_count, cost))

    @property
    def pending_count(self) -> int:
        """An upper bound on the number of admitted commands that have not been applied."""
        return len(self._commands) + self._engine.pending_count + self._apply_queue.command_count

    @property
    def inflight_cost(self) -> int:
        """The total cost of pending commands and reads."""
        applied, costs = self._admitted_count - self.pending_count, self._costs
        while costs and costs[0][0] <= applied:
            self._inflight_cost -= costs.popleft()[1]
        return self._inflight_cost + self._reads.pending_cost

    @property
    def admission_budget(self) -> int:
        """The remaining cost budget for new requests.

        At 0 or below, only cheap requests are admitted. At `-CHEAP_RESERVE_COST`, none are.
        """
        is_throttled = self.is_throttled
        if self._is_congested(self.pending_count) or (
            is_throttled and self._snapshots.should_throttle(CHEAP_RESERVE_BYTES)
        ):
            return -CHEAP_RESERVE_COST
        budget = self._max_cost - self.inflight_cost
        if is_throttled and self.now_ms < self._throttled_until_ms:
            share = ceil(self.limits.throttled_cost_per_tick * self._max_cost / self.limits.inflight_cost)
            budget = min(budget, share - self._tick_cost - CHEAP_RESERVE_COST)
        return max(min(budget, 0) if is_throttled else budget, -CHEAP_RESERVE_COST)

    @property
    def is_busy(self) -> bool:
        """Whether replies are delayed by load, in which case retrying elsewhere would only add to it."""
        pending_count = self.pending_count
        exceeds_run_size = pending_count * self._decoded_bytes > self.limits.run_bytes * self._decoded_count
        return (
            exceeds_run_size
            or pending_count >= BUSY_COMMANDS
            or self.admission_budget <= self.limits.inflight_cost // 2
            or self.is_throttled
        )

    def _is_congested(self, pending_count: int) -> bool:
        """Return whether the backlog is large enough to stop reading from clients entirely."""
        if (
            pending_count >= self.limits.proposals // 2
            or self._writes.queued_bytes >= self.limits.writes_queued_bytes // 4
        ):
            return True
        # Estimate the pending bytes from the average size of the cached commands.
        return pending_count * self._decoded_bytes > PROPOSED_BYTES_MAX * self._decoded_count

    @property
    def is_throttled(self) -> bool:
        """Whether clients are throttled for a snapshot or a lagging peer.

        A node that accepts no commands is never throttled, because it must keep reading requests to redirect them.
        """
        is_throttled = self._snapshots.should_throttle(0) or self.now_ms < self._throttled_until_ms
        return is_throttled and self._engine.accepts_proposals
