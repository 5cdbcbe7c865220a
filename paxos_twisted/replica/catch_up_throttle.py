"""Peers that come back from far behind. While they fetch the snapshot and the log behind it, both stay here; and if
clients write faster than a peer can follow, they wait a little.

    given   |-- pieces of the snapshot --|-- the log since then --|      the peer is there
    written     |------ at most `log_kept_bytes`, and half as much as was given ------|

Why the peer arrives: 1. The snapshot has N bytes. When it is there, at most `log_kept_bytes` + N / 2 were written.
2. While the peer fetches those, clients write half of them; then half of that; and so on. Why the log is bounded: in
the end twice `log_kept_bytes`, and N.

Nobody waits for a peer that takes less than `slowest_bytes` in HELP_MS: it gets what there is, as long as it is there.
"""

from paxos_twisted.common.limits import Limits

HELP_MS = 2000
"""A peer that has asked for nothing for so long needs no more help."""


class Laggards:
    """How much was given to them. Times are the driver's, in milliseconds."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._given_bytes = 0  # since the newest snapshot is there; what is given twice counts once
        self._pieces = 0  # of that snapshot, given so far
        self._told_bytes = 0  # of the log, by the engine, since the start
        self._asked_ms: int | None = None
        self._fetched_ms: int | None = None  # the same for pieces
        self._since: tuple[int, int] = (0, 0)  # (time, given bytes) when their pace was looked at last
        self._is_swift = False
        self._is_lost = False  # a piece of the newest snapshot cannot be read

    def on_snapshot(self) -> None:
        """There is a newer snapshot to give."""
        self._given_bytes = self._pieces = 0
        self._since = self._since[0], 0
        self._is_lost = False

    def on_loss(self) -> None:
        """A piece of the newest snapshot could not be read: nobody gets anywhere with the others."""
        self._is_lost = True

    def on_piece(self, index: int, size: int, now_ms: int) -> None:
        """A piece of the newest snapshot was given."""
        self._ask(now_ms)
        self._fetched_ms = now_ms
        if index == self._pieces:
            self._pieces += 1
            self._given_bytes += size

    def on_tick(self, told_bytes: int, now_ms: int) -> None:
        """`told_bytes`: see `Engine.told_bytes`."""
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
            self._is_swift = True  # as long as nobody knows better
            self._since = now_ms, self._given_bytes
        self._asked_ms = now_ms

    @property
    def are_fetching(self) -> bool:
        """Whether somebody needs the snapshot itself."""
        return self._fetched_ms is not None and not self._is_lost

    def need_log(self, log_bytes: int) -> bool:
        """Whether snapshot and log must stay as they are. `log_bytes`: of the log since the newest snapshot."""
        return self._asked_ms is not None and (log_bytes < self._limits.log_kept_bytes or self._is_swift)

    def are_outrun(self, log_bytes: int) -> bool:
        """Whether clients write too fast for them."""
        return self.need_log(log_bytes) and log_bytes >= self._limits.log_kept_bytes + self._given_bytes // 2
