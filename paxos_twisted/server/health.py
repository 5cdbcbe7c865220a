"""What a node notes about itself as time passes: how late its ticks are, how far its peers, how full its disk."""

from typing import Final

from twisted.logger import Logger

from paxos_twisted.observability.application_metrics import group_of
from paxos_twisted.observability.engine_metrics import engine_group
from paxos_twisted.observability.metrics import Metrics
from paxos_twisted.replica.driver import TICK_MS, Driver
from paxos_twisted.server.assemble import Parts

RTT_EVERY_S: Final = 1.0
"""How often the round-trip times of the peer links, as TCP measures them, are counted."""

log = Logger()


class Vitals:
    """Times are seconds of the monotonic clock."""

    def __init__(self, metrics: Metrics, now_s: float) -> None:
        self._metrics = metrics
        self._ticked_s = self._rtt_due_s = now_s
        self._has_room = True
        self._driver: Driver | None = None

    def follow(self, driver: Driver) -> None:
        """Let the metrics tell of this driver's peers, engine and application. Clients wait while an epoch begins, so
        this is left to the next tick or scrape."""
        if driver is self._driver:
            return
        self._driver, metrics, application = driver, self._metrics, driver.state.application
        metrics.set_peers(tuple(str(peer) for peer in sorted(driver.addresses) if peer != driver.node))
        groups, before = metrics.collector.groups, metrics.collector.before
        del groups[1:], before[1:]  # those of the epoch before
        if (own := engine_group(driver.engine, metrics.labels)) is not None:
            groups.append(own)
            before.append(own.refresh)
        group = group_of(application)(metrics.labels, application)
        groups.append(group)
        before.append(lambda: driver.contain("metrics", group.refresh))

    def on_tick(self, now_s: float, parts: Parts) -> None:
        """Note what is due."""
        self.follow(parts.driver)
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
