"""Round-trip time (RTT) measurement, and the ranking of peers from which thrifty quorums are chosen.

A peer overtakes another only if the ranges of their recent samples, without outliers, are separated by a margin. This
hysteresis grows with the jitter, so peers at a similar distance keep their order even on a busy LAN. The ranking
affects latency only, never safety.
"""

from collections import deque
from collections.abc import Iterable
from itertools import islice
from statistics import median
from typing import Final, NamedTuple

from paxos_twisted.common.types import NodeId

WINDOW_SAMPLES: Final = 16
"""Number of recent samples kept per peer. A peer is compared with others only once it has this many."""

OUTLIER_SAMPLES: Final = 2
"""Number of samples that are ignored at each end of a peer's range."""

MARGIN_MS: Final = 1.0
MARGIN_RATIO: Final = 0.03
"""A peer overtakes another if it is faster by more than `MARGIN_MS` plus this fraction of its own RTT."""

PROBES_MAX: Final = 64
"""Number of later probes after which an unanswered one is considered lost."""


class _Probe(NamedTuple):
    sent_ms: float
    awaited_peers: set[NodeId]


class _SampleRange(NamedTuple):
    low_ms: float
    high_ms: float


class RttEstimator:
    """Estimator of the RTT to each peer. A probe is any request that the engine sends to all peers.

    Args:
        peers: The initial ranking.
    """

    def __init__(self, peers: tuple[NodeId, ...]) -> None:
        self.ranking = peers
        """All peers, fastest first."""
        self.ranking_changes = 0
        self.clock_ms = 0.0
        """The time of the current input. See `Engine.on_clock`."""
        self._probes: dict[int, _Probe] = {}
        self._samples: dict[NodeId, deque[float]] = {peer: deque(maxlen=WINDOW_SAMPLES) for peer in peers}
        self._ranges: dict[NodeId, _SampleRange] = {}

    def on_probe(self, probe_id: int) -> None:
        """Start timing a request whose replies will carry `probe_id`."""
        self._probes[probe_id] = _Probe(self.clock_ms, set(self.ranking))
        if len(self._probes) > PROBES_MAX:
            for peer in self._probes.pop(next(iter(self._probes))).awaited_peers:
                self._ranges.pop(peer, None)  # The next reply restores the range.

    def on_reply(self, peer: NodeId, probe_id: int) -> None:
        """Take a sample if this is the peer's first reply to a probe."""
        probe = self._probes.get(probe_id)
        if probe is None or peer not in probe.awaited_peers:
            return
        probe.awaited_peers.remove(peer)
        samples = self._samples[peer]
        samples.append(self.clock_ms - probe.sent_ms)
        if len(samples) == WINDOW_SAMPLES:
            ordered = sorted(samples)
            self._ranges[peer] = _SampleRange(ordered[OUTLIER_SAMPLES], ordered[-1 - OUTLIER_SAMPLES])
            self._update_ranking()

    def forget(self, peer: NodeId) -> None:
        """Discard the measurements of an unreachable peer, which may return by a different route."""
        self._samples[peer].clear()
        self._ranges.pop(peer, None)
        for probe in self._probes.values():
            probe.awaited_peers.discard(peer)

    def estimate_ms(self, peer: NodeId) -> float:
        """Return the median of the peer's recent samples, or 0 if there are none."""
        samples = self._samples[peer]
        return median(samples) if samples else 0.0

    def measured_peers(self) -> list[NodeId]:
        """Return the peers that answer probes and have a full window of samples, fastest first."""
        return [peer for peer in self.ranking if peer in self._ranges]

    def is_among_fastest(self, peer: NodeId) -> bool:
        """Return whether the peer has answered one of the last two probes, and no other is clearly faster."""
        return (
            peer in self._ranges
            and self._ranges[peer].low_ms <= self._compute_limit_ms(self._ranges)
            and any(peer not in probe.awaited_peers for probe in islice(reversed(self._probes.values()), 2))
        )

    def _compute_limit_ms(self, peers: Iterable[NodeId]) -> float:
        """Return the RTT above which a peer is clearly slower than the fastest of `peers`."""
        return min(self._ranges[peer].high_ms for peer in peers) * (1 + MARGIN_RATIO) + MARGIN_MS

    def _update_ranking(self) -> None:
        """Fill each position with the first remaining peer that is not clearly slower than another one."""
        ranges = self._ranges
        remaining = self.measured_peers()
        ranking = list(self.ranking)
        for position, incumbent in enumerate(self.ranking):
            if incumbent in ranges:  # Unmeasured peers keep their positions.
                limit_ms = self._compute_limit_ms(remaining)
                ranking[position] = next((peer for peer in remaining if ranges[peer].low_ms <= limit_ms), remaining[0])
                remaining.remove(ranking[position])
        if tuple(ranking) != self.ranking:
            self.ranking = tuple(ranking)
            self.ranking_changes += 1
