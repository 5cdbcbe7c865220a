"""Periodic measurement of tick lateness, peer round-trip times, the cluster time and free disk space."""

from typing import Final

from twisted.logger import Logger

from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.observability.metrics.application_metrics import make_application_group
from paxos_twisted.observability.metrics.catalog import Metrics
from paxos_twisted.observability.metrics.engine_metrics import make_engine_metrics
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.integrity.state_access import Outlet
from paxos_twisted.server.epoch.assemble import NodeComponents

SAMPLE_INTERVAL_S: Final = 1.0
"""Time between samples of the cluster time, and of the kernel's round-trip estimates for peer links."""

log = Logger()


class HealthMonitor:
    """Collector of a node's health metrics. All times are monotonic seconds."""

    def __init__(self, metrics: Metrics, now_s: float) -> None:
        self._metrics = metrics
        self._last_tick_s = self._next_rtt_sample_s = self._next_time_sample_s = now_s
        self._has_free_space = True
        self._driver: Driver | None = None

    def bind_driver(self, driver: Driver) -> None:
        """Point the peer, engine and application metrics at `driver`.

        This runs lazily, on the next tick or scrape, to keep it off the critical path of an epoch transition.
        """
        if driver is self._driver:
            return
        self._driver = driver
        metrics = self._metrics
        application = driver.access.unchecked_state.application  # Each scrape checks the outlet, below.
        metrics.set_peers(tuple(str(peer) for peer in sorted(driver.addresses) if peer != driver.node))
        groups, refresh_hooks = metrics.collector.groups, metrics.collector.before_scrape
        del groups[1:], refresh_hooks[1:]  # Drop the previous epoch's metric groups.
        for engine_metrics in make_engine_metrics(driver.engine, metrics.labels):
            groups.append(engine_metrics)
            refresh_hooks.append(engine_metrics.refresh)
        app_metrics = make_application_group(application)(metrics.labels, application)
        groups.append(app_metrics)

        def refresh_application() -> None:
            app_metrics.is_withheld = not driver.access.permits(Outlet.METRICS)
            if not app_metrics.is_withheld:
                driver.call_guarded("metrics", app_metrics.refresh)

        refresh_hooks.append(refresh_application)

    def on_tick(self, now_s: float, components: NodeComponents) -> None:
        """Record the measurements that are due, and log changes in free disk space."""
        self.bind_driver(components.driver)
        # Heartbeats are sent on ticks, so tick lateness is heartbeat lateness.
        self._metrics.heartbeat_lateness.observe(max(now_s - self._last_tick_s - TICK_MS / 1000, 0.0))
        self._last_tick_s = now_s
        identity = components.links.local_node.identity
        is_due = now_s >= self._next_time_sample_s
        if identity is not None and is_due and (time_ms := components.cluster_clock.get_agreed_time_ms()) is not None:
            self._next_time_sample_s = now_s + SAMPLE_INTERVAL_S
            identity.record_cluster_time(time_ms)
        if now_s >= self._next_rtt_sample_s:
            self._next_rtt_sample_s = now_s + SAMPLE_INTERVAL_S
            for peer, link in components.links.links.items():
                if (rtt_ms := link.sample().rtt_ms) is not None:
                    self._metrics.peer_rtt[str(peer)].observe(rtt_ms / 1000)
        if components.driver.has_free_space is not self._has_free_space:
            self._has_free_space = components.driver.has_free_space
            status = "recovered" if self._has_free_space else "is low; rejecting writes that grow the state"
            log.warn("free disk space {status}", status=status)
