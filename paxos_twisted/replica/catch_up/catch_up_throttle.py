"""Backpressure that lets a lagging peer catch up.

While a peer fetches the snapshot and the log after it, this node retains both. If clients write faster than the peer
can fetch, they are throttled::

    sent      |---- snapshot chunks ----|---- log after the snapshot ----|   peer has caught up
    written     |---- at most log_retention_bytes + half the bytes sent ----|

Catch-up terminates: by the time a snapshot of N bytes is transferred, clients have written at most
`log_retention_bytes` + N / 2. While the peer fetches that, they write half as much again, and so on. The sum bounds the
log at 2 * `log_retention_bytes` + N. The longer snapshot interval of a large state adds at most N.

A peer that fetches less than `min_transfer_bytes` per `TRANSFER_WINDOW_MS` is served on a best-effort basis, without
throttling.
"""

from paxos_twisted.common.limits import Limits

TRANSFER_WINDOW_MS = 2000
"""Window for measuring the transfer rate. A peer that requests nothing for this long counts as idle."""


class CatchUpThrottle:
    """Tracker of catch-up traffic that decides when to retain the log and throttle clients."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._sent_bytes = 0  # Bytes sent since the latest snapshot. Resent chunks count once.
        self._chunks_sent = 0
        self._catch_up_bytes = 0  # Last observed value of the engine's cumulative counter.
        self._last_request_ms: int | None = None
        self._last_chunk_ms: int | None = None
        self._window_start: tuple[int, int] = (0, 0)  # (time, bytes sent) at the start of the rate window.
        self._is_fast_enough = False
        self._is_snapshot_unreadable = False

    def on_snapshot(self) -> None:
        """Reset the counters after a new snapshot becomes available."""
        self._sent_bytes = 0
        self._chunks_sent = 0
        self._window_start = self._window_start[0], 0
        self._is_snapshot_unreadable = False

    def on_chunk_unreadable(self) -> None:
        """Record that a chunk is unreadable, which makes the latest snapshot useless to peers."""
        self._is_snapshot_unreadable = True

    def on_chunk_sent(self, index: int, size: int, now_ms: int) -> None:
        """Record that a chunk of the latest snapshot was sent."""
        self._record_request(now_ms)
        self._last_chunk_ms = now_ms
        if index == self._chunks_sent:
            self._chunks_sent += 1
            self._sent_bytes += size

    def on_tick(self, catch_up_bytes: int, now_ms: int) -> None:
        """Update the transfer rate, given the total catch-up bytes that the engine has sent."""
        if catch_up_bytes != self._catch_up_bytes:
            self._record_request(now_ms)
            self._sent_bytes += catch_up_bytes - self._catch_up_bytes
            self._catch_up_bytes = catch_up_bytes
        if self._last_request_ms is not None and now_ms - self._last_request_ms >= TRANSFER_WINDOW_MS:
            self._last_request_ms = None
        if self._last_chunk_ms is not None and now_ms - self._last_chunk_ms >= TRANSFER_WINDOW_MS:
            self._last_chunk_ms = None
        start_ms, start_bytes = self._window_start
        if now_ms - start_ms >= TRANSFER_WINDOW_MS:
            self._is_fast_enough = self._sent_bytes - start_bytes >= self._limits.min_transfer_bytes
            self._window_start = now_ms, self._sent_bytes

    def on_congested(self, now_ms: int) -> None:
        """Keep a transfer active while a reply may still be in transit, since the peer cannot request more yet."""
        if self._last_request_ms is not None:
            self._last_request_ms = now_ms
        if self._last_chunk_ms is not None:
            self._last_chunk_ms = now_ms

    def _record_request(self, now_ms: int) -> None:
        if self._last_request_ms is None:
            self._is_fast_enough = True  # Assumed until the first measurement.
            self._window_start = now_ms, self._sent_bytes
        self._last_request_ms = now_ms

    @property
    def is_snapshot_in_use(self) -> bool:
        """Whether a peer is downloading the latest snapshot and can still complete it."""
        return self._last_chunk_ms is not None and not self._is_snapshot_unreadable

    def should_retain_log(self, log_bytes: int) -> bool:
        """Return whether to postpone compaction, given the log size since the latest snapshot."""
        return self._last_request_ms is not None and (
            log_bytes < self._limits.log_retention_bytes or self._is_fast_enough
        )

    def should_throttle(self, log_bytes: int) -> bool:
        """Return whether clients are writing faster than lagging peers can catch up."""
        return (
            self.should_retain_log(log_bytes) and log_bytes >= self._limits.log_retention_bytes + self._sent_bytes // 2
        )
