"""Backpressure that lets a lagging peer catch up.

While a peer fetches the snapshot and the log after it, this node retains both. If clients write faster than the peer
can fetch, they are throttled::

    sent      |---- snapshot chunks ----|---- log after the snapshot ----|   peer has caught up
    written     |---- at most log_retention_bytes + half the bytes sent ----|

Catch-up terminates: by the time a snapshot of N bytes is transferred, clients have written at most
`log_retention_bytes` + N / 2. While the peer fetches that, they write half as much again, and so on. The sum bounds the
log at 2 * `log_retention_bytes` + N.

A peer that fetches less than `min_transfer_bytes` per `TRANSFER_WINDOW_MS` is served on a best-effort basis, without
throttling.
"""

from paxos_twisted.common.limits import Limits

HELP_MS = 2000
"""Window for measuring the transfer rate. A peer that requests nothing for this long counts as idle."""


class Laggards:
    """Tracker of catch-up traffic that decides when to retain the log and throttle clients."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._given_bytes = 0  # Since the latest snapshot. Resent chunks count once.
        self._pieces = 0
        self._told_bytes = 0  # Last observed value of the engine's cumulative counter.
        self._asked_ms: int | None = None
        self._fetched_ms: int | None = None
        self._since: tuple[int, int] = (0, 0)  # (time, bytes sent) at the start of the rate window.
        self._is_swift = False
        self._is_lost = False

    def on_snapshot(self) -> None:
        """Reset the counters after a new snapshot becomes available."""
        self._given_bytes = self._pieces = 0
        self._since = self._since[0], 0
        self._is_lost = False

    def on_loss(self) -> None:
        """Record that a chunk is unreadable, which makes the latest snapshot useless to peers."""
        self._is_lost = True

    def on_piece(self, index: int, size: int, now_ms: int) -> None:
        """Record that a chunk of the latest snapshot was sent."""
        self._ask(now_ms)
        self._fetched_ms = now_ms
        if index == self._pieces:
            self._pieces += 1
            self._given_bytes += size

    def on_tick(self, told_bytes: int, now_ms: int) -> None:
        """Update the transfer rate, given the total catch-up bytes that the engine has sent."""
        if told_bytes != self._told_bytes:
            self._ask(now_ms)
            self._given_bytes += told_bytes - self._told_bytes
            self._told_bytes = told_bytes
        if self._asked_ms is not None and now_ms - self._asked_ms >= HELP_MS:
            self._asked_ms = None
        if self._fetched_ms is not None and now_ms - self._fetched_ms >= HELP_MS:
            self._fetched_ms = None
        since_ms, given_bytes = self._since
        if now_ms - since_ms >= HELP_MS:
            self._is_swift = self._given_bytes - given_bytes >= self._limits.slowest_bytes
            self._since = now_ms, self._given_bytes

    def _ask(self, now_ms: int) -> None:
        if self._asked_ms is None:
            self._is_swift = True  # Assumed until the first measurement.
            self._since = now_ms, self._given_bytes
        self._asked_ms = now_ms

    @property
    def are_fetching(self) -> bool:
        """Whether a peer is downloading the latest snapshot and can still complete it."""
        return self._fetched_ms is not None and not self._is_lost

    def need_log(self, log_bytes: int) -> bool:
        """Return whether to postpone compaction, given the log size since the latest snapshot."""
        return self._asked_ms is not None and (log_bytes < self._limits.log_kept_bytes or self._is_swift)

    def are_outrun(self, log_bytes: int) -> bool:
        """Return whether clients are writing faster than lagging peers can catch up."""
        return self.need_log(log_bytes) and log_bytes >= self._limits.log_kept_bytes + self._given_bytes // 2
