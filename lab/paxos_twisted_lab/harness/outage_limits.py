"""The limits on client outages, which reports and dashboards share."""

from typing import Final, NamedTuple

from paxos_twisted.consensus.multipaxos.election import RETRY_MS, STAGGER_MS
from paxos_twisted.consensus.multipaxos.thrifty import FLUSH_TICKS_MAX
from paxos_twisted.consensus.settings import TICK_MS, Settings
from paxos_twisted.consensus.voters import REPLACEMENT_DELAY_MS_MIN
from paxos_twisted_client.core.timeouts import Timeouts

PROCESSING_MS: Final = 150
"""Time allowed for the messages and disk writes of a failover. After a crash, there is no timer to wait for."""


class OutageLimit(NamedTuple):
    """The longest acceptable outage, as a sum of named parts."""

    parts_ms: dict[str, int]

    @property
    def total_ms(self) -> int:
        """The sum of the parts."""
        return sum(self.parts_ms.values())

    @property
    def derivation(self) -> str:
        """The sum written out, or "" if it has only one part."""
        return " + ".join(f"{name} {ms}" for name, ms in self.parts_ms.items()) if len(self.parts_ms) > 1 else ""


def crash_limit(settings: Settings, nodes: int) -> OutageLimit:
    """Return the limit for a node whose connections close. It is the same for all clusters."""
    del settings, nodes
    return OutageLimit({"processing": PROCESSING_MS})


def silence_limit(settings: Settings, nodes: int) -> OutageLimit:
    """Return the limit for a leader that falls silent, by adding up the timers that can expire in sequence.

    The first campaign can time out, because a follower that has not yet suspected the leader denies the pre-vote, and
    the leader does not answer it. A client's read timeout runs concurrently with the cluster's timers.
    """
    cluster = {"failure detector": settings.delay_ms + TICK_MS, "election backoff": _election_ms(settings, nodes)}
    client = {"client read timeout": round(Timeouts().read_s * 1000)}
    return _add_reconnection(max(cluster, client, key=lambda parts_ms: sum(parts_ms.values())))


def full_disk_limit(settings: Settings, nodes: int) -> OutageLimit:
    """Return the limit for a leader that reports in its heartbeats that it cannot write.

    Its followers let the reports settle before they replace it. See `VoterTracker.should_replace`.
    """
    return _add_reconnection(
        {
            "heartbeat": settings.heartbeat_ms + TICK_MS,
            "replacement delay": max(2 * settings.heartbeat_ms, REPLACEMENT_DELAY_MS_MIN) + TICK_MS,
            "election backoff": _election_ms(settings, nodes),
        }
    )


def silent_follower_limit(settings: Settings, nodes: int) -> OutageLimit:
    """Return the limit for a follower that falls silent. A thrifty leader then sends its Accepts to the others."""
    del nodes
    flush = {"thrifty flush": FLUSH_TICKS_MAX * TICK_MS} if settings.thrifty else {}
    return OutageLimit({**flush, "processing": PROCESSING_MS})


def _election_ms(settings: Settings, nodes: int) -> int:
    """Return the time until the last node has campaigned, and one campaign has been repeated."""
    campaign_retry_ms = settings.phase1_ms + 2 * RETRY_MS + STAGGER_MS
    return max(nodes - 2, 0) * STAGGER_MS + campaign_retry_ms + TICK_MS


def _add_reconnection(parts_ms: dict[str, int]) -> OutageLimit:
    backoff_ms = round(Timeouts().backoff_max_s * 1000)
    return OutageLimit({**parts_ms, "client backoff": backoff_ms, "processing": PROCESSING_MS})
