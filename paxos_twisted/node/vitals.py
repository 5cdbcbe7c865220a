"""What a node notes about itself as time passes: how late its ticks are, how far its peers, how full its disk."""

from typing import Final

from twisted.logger import Logger

from paxos_twisted.node.assemble import Parts
from paxos_twisted.observe.metrics import Metrics
from paxos_twisted.replica.driver import TICK_MS

RTT_EVERY_S: Final = 1.0
"""How often the round-trip times of the peer links, as TCP measures them, are counted."""

log = Logger()


class Vitals:
    """Times are seconds of the monotonic clock."""

    def __init__(self, metrics: Metrics, now_s: float) -> None:
        self._metrics = metrics
        self._ticked_s = self._rtt_due_s = now_s
        self._has_room = True

    def on_tick(self, now_s: float, parts: Parts) -> None:
        """Note what is due."""
        # Heartbeats leave with ticks: what a tick is late, they are.
        self._metrics.heartbeat_lateness.observe(max(now_s - self._ticked_s - TICK_MS / 1000, 0.0))
        self._ticked_s = now_s
        if now_s >= self._rtt_due_s:
            self._rtt_due_s = now_s + RTT_EVERY_S
            for peer, link in parts.links.links.items():
                if (rtt_ms := link.rtt_ms()) is not None:
                    self._metrics.peer_rtt[str(peer)].observe(rtt_ms / 1000)
        if parts.driver.reports.has_room is not self._has_room:
            self._has_room = parts.driver.reports.has_room
            word = "has room again" if self._has_room else "is nearly full: it takes only what makes room"
            log.warn("the disk {word}", word=word)
