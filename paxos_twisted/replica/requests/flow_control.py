"""The admission budget, which bounds queuing delay and applies backpressure to clients."""

from collections import deque
from math import ceil

import msgspec

from paxos_twisted.common.limits import (
    ADMIN_RESERVE_BYTES,
    BUSY_COMMANDS,
    CHEAP_RESERVE_BYTES,
    CHEAP_RESERVE_COST,
    LOW_SPACE_COMMAND_BYTES_MAX,
    PROPOSED_BYTES_MAX,
    Limits,
)


class LoadSample(msgspec.Struct, frozen=True, gc=False):
    """A replica's outstanding work at one instant. The defaults describe an idle leader."""

    pending_count: int = 0
    """An upper bound on the number of admitted commands that have not been applied."""
    pending_bytes: int = 0
    """The estimated size of those commands."""
    read_cost: int = 0
    """The total cost of pending reads."""
    write_bytes: int = 0
    """Size of the commands that are submitted to the disk but not yet durable."""
    snapshot_excess_bytes: int = -1
    """Bytes proposed beyond what the snapshot in progress allows. Negative if clients need not wait for it."""
    accepts_proposals: bool = True
    forwarded_cost: int = 0
    """The total cost of the commands that this node has forwarded to the leader and not applied yet."""
    held_cost: int = 0
    """The total cost of the commands that wait for this node to recover the log as a new leader."""


class FlowControl:
    """Accountant of the cost of admitted requests, which decides how many more a replica can take.

    Args:
        limits: Resource limits.
        max_cost: This node's share of `Limits.inflight_cost`.
    """

    def __init__(self, limits: Limits, max_cost: int) -> None:
        self._limits = limits
        self._max_cost = max_cost
        self._now_ms = 0
        self._reject_until_ms = 0
        # Cost accounting for admitted commands that have not been applied, in arrival order.
        self._admitted_count = 0
        self._inflight_cost = 0
        self._costs: deque[tuple[int, int]] = deque()  # (cumulative command count, cost of the batch)
        self._throttled_until_ms = 0
        self._tick_cost = 0  # Cost admitted since the last tick.

    def on_tick(self, now_ms: int) -> None:
        """Record the monotonic time and reset the per-tick cost."""
        self._now_ms = now_ms
        self._tick_cost = 0

    def throttle(self, duration_ms: int) -> None:
        """Limit admission to `Limits.throttled_cost_per_tick` for `duration_ms`."""
        self._throttled_until_ms = self._now_ms + duration_ms

    def charge(self, count: int, cost: int) -> None:
        """Charge `count` admitted commands with a total of `cost` to the budget."""
        cost = min(cost, self._max_cost)  # Cap the charge, so that one expensive request cannot block cheap ones.
        self._admitted_count += count
        self._inflight_cost += cost
        self._tick_cost += cost
        self._costs.append((self._admitted_count, cost))

    def compute_inflight_cost(self, load: LoadSample) -> int:
        """Return the total cost of the admitted requests that were neither executed nor forwarded."""
        applied = self._admitted_count - load.pending_count
        costs = self._costs
        while costs and costs[0][0] <= applied:
            self._inflight_cost -= costs.popleft()[1]
        return self._inflight_cost + load.read_cost + load.held_cost

    def compute_budget(self, load: LoadSample) -> int:
        """Return the remaining cost budget for new requests.

        At 0 or below, only cheap requests are admitted. At `-CHEAP_RESERVE_COST`, none are.
        """
        limits = self._limits
        is_throttled = self.is_throttled(load)
        if (
            load.pending_count >= limits.proposals // 2
            or load.write_bytes >= limits.writes_queued_bytes // 4
            or load.pending_bytes > PROPOSED_BYTES_MAX
            or (is_throttled and load.snapshot_excess_bytes >= CHEAP_RESERVE_BYTES)
        ):
            return -CHEAP_RESERVE_COST
        budget = self._max_cost - self.compute_inflight_cost(load) - load.forwarded_cost
        if is_throttled and self._now_ms < self._throttled_until_ms:
            share = ceil(limits.throttled_cost_per_tick * self._max_cost / limits.inflight_cost)
            budget = min(budget, share - self._tick_cost - CHEAP_RESERVE_COST)
        return max(min(budget, 0) if is_throttled else budget, -CHEAP_RESERVE_COST)

    def is_busy(self, load: LoadSample) -> bool:
        """Return whether replies are delayed by load, in which case retrying elsewhere would only add to it."""
        return (
            load.pending_bytes > self._limits.run_bytes
            or load.pending_count >= BUSY_COMMANDS
            or self.compute_budget(load) <= self._limits.inflight_cost // 2
            or self.is_throttled(load)
        )

    def is_throttled(self, load: LoadSample) -> bool:
        """Return whether clients are throttled for a snapshot or a lagging peer.

        A node that accepts no commands is never throttled, because it must keep reading requests to redirect them.
        """
        return (load.snapshot_excess_bytes >= 0 or self._now_ms < self._throttled_until_ms) and load.accepts_proposals

    # Low disk space

    def block_writes(self, duration_ms: int) -> None:
        """Admit no commands on low disk space for `duration_ms`, so that a snapshot can compact the log."""
        self._reject_until_ms = self._now_ms + duration_ms

    def admits_on_low_space(self, size: int, free_bytes: int) -> bool:
        """Return whether the log can take a command of `size` bytes while a majority of disks are nearly full.

        Size matters for every command, because even one that the application rejects is stored in the log.
        """
        return (
            free_bytes >= ADMIN_RESERVE_BYTES
            and self._now_ms >= self._reject_until_ms
            and size <= LOW_SPACE_COMMAND_BYTES_MAX
        )
