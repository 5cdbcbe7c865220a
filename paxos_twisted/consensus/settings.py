"""Settings common to all engines."""

import msgspec

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import Label

TICK_MS = 20
"""Interval between calls to `on_tick`.

An idle node ticks at the same rate. Ticking every 100 ms would halve its CPU time, but failures would be detected
later, and the ticks would be too coarse for elections, which are staggered by 40 ms.
"""


class ElectionMode(Label):
    """A leader election policy."""

    STICKY = "sticky"
    """A leader stays for as long as it works."""
    MONARCHICAL = "monarchical"
    """The unsuspected node with the highest ID leads."""
    LEADERLESS = "leaderless"
    """The engine elects no leader."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """Engine settings. All except `policy` and `limits` may differ between nodes."""

    alpha: int = 16_384
    """Maximum number of in-flight slots after `adu`. A value of 1 disables pipelining, as in the course lab."""
    policy: ElectionMode = ElectionMode.STICKY
    """The leader election policy."""
    heartbeat_ms: int = 100
    """Interval between heartbeat requests."""
    delay_ms: int = 800
    """Time without a reply after which the failure detector suspects a node."""
    delta_ms: int = 200
    """Amount by which the failure detector's timeout grows after each false suspicion."""
    phase1_ms: int = 250
    """Base timeout for phase 1. Retries use backoff and jitter."""
    phase2_ms: int = 250
    """Base timeout after which an undecided Accept is retransmitted. Retries use backoff."""
    catch_up_ms: int = 100
    """Time without progress after which a lagging node requests slots from a peer."""
    disk_slow_ms: int = 1000
    """Minimum time for which a write must be pending before its disk counts as stalled. See `VoterTracker`."""
    thrifty: bool = True
    """Whether, under load, Accepts go to a quorum first and to the other peers slightly later.

    The monarchical policy ignores this setting. See `paxos_twisted.consensus.multipaxos.thrifty`.
    """
    limits: Limits = LIMITS
    """Size limits. They are not configurable, but the simulator reduces them."""

    def __post_init__(self) -> None:
        msgspec.structs.force_setattr(self, "policy", ElectionMode(self.policy))
