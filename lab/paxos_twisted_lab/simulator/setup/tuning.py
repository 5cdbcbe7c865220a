"""Random variation of the settings that may differ between nodes."""

import random
from typing import Any, NamedTuple

import msgspec

from paxos_twisted.config.validation import DURATION_MS_MIN, HEARTBEATS_PER_TIMEOUT

TIMEOUT_FACTOR_MAX = 2
"""The largest factor by which a node's timeouts exceed the cluster's."""


class Tuning(NamedTuple):
    """The tuning values of one node."""

    settings: Any
    snapshot_interval_slots: int
    uses_read_index: bool

    def vary(self, rng: random.Random) -> Tuning:
        """Return a copy in which each value is varied independently."""
        durations = {
            name: max(int(value * rng.choice((0.7, 1, TIMEOUT_FACTOR_MAX))), DURATION_MS_MIN)
            for name, value in msgspec.structs.asdict(self.settings).items()
            if name.endswith("_ms")
        }
        durations["heartbeat_ms"] = min(durations["heartbeat_ms"], durations["delay_ms"] // HEARTBEATS_PER_TIMEOUT)
        # The workload is sized for the cluster's window, so a smaller one would make clients time out.
        alpha = self.settings.alpha * rng.choice((1, 2, 16))
        return Tuning(
            msgspec.structs.replace(self.settings, alpha=alpha, thrifty=rng.random() < 0.5, **durations),
            self.snapshot_interval_slots * rng.choice((1, 2, 10)),
            self.uses_read_index and rng.random() < 0.7,
        )
