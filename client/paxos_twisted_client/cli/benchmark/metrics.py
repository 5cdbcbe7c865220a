"""Prometheus metrics for a running benchmark.

All clients use the `bankclient_` prefix, and the `app` label distinguishes them. The failover phases divide the
latest outage that required leader discovery by what the client did, so they overlap the phases that nodes report.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from prometheus_client import CollectorRegistry
from prometheus_client.exposition import generate_latest

from paxos_twisted.checker.failover import model
from paxos_twisted.checker.failover.breakdown import CLIENT_TIMEOUT, FIRST_COMMIT, RECONNECT, iter_client_phases
from paxos_twisted.common.clock import to_wall_time_ns
from paxos_twisted.common.types import ReconnectCause
from paxos_twisted.observability.metrics.buckets import COMMIT_BOUNDS, GAP_BOUNDS
from paxos_twisted.observability.metrics.metric_types import (
    APP,
    Collector,
    Histogram,
    MetricGroup,
    NodeLabels,
    counter,
    gauge,
    histogram,
)
from paxos_twisted.observability.metrics.registry import new_registry
from paxos_twisted_client.cli.benchmark.statistics import GapMeter
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import FAILED, OK, Request

PHASES: Final = (CLIENT_TIMEOUT, RECONNECT, FIRST_COMMIT)


class MeteredClient(Protocol):
    """A load-generating client, as seen by `BenchMetrics`."""

    pools: Sequence[Pool]
    gap: GapMeter
    in_flight: int


class BenchMetrics(MetricGroup):
    """Client-side metrics, aggregated over all clients of a benchmark or failover scenario."""

    requests: dict[str, int] = counter(
        "bankclient_requests_total",
        "Total completed requests by outcome: ok, rejected by the application, failed (not applied) or unknown.",
        app=APP,
        outcome=("ok", "rejected", "failed", "unknown"),
    )
    request_duration: Histogram = histogram(
        "bankclient_request_duration_seconds",
        "Request latency, including retries.",
        COMMIT_BOUNDS,
        app=APP,
    )
    reconnects: dict[str, int] = counter(
        "bankclient_reconnects_total",
        "Total times that a client left a node or failed to reach it, by cause.",
        cause=tuple(ReconnectCause),
    )
    gap: Histogram = histogram(
        "bankclient_gap_seconds", "Time between replies while a client had requests pending.", GAP_BOUNDS
    )
    longest_gap: float = gauge(
        "bankclient_longest_gap_seconds", "Longest time that any client has waited without a reply."
    )
    waiting: float = gauge("bankclient_waiting_seconds", "Longest ongoing wait for a reply across all clients.")
    in_flight: int = gauge("bankclient_requests_in_flight", "Requests currently in flight.")
    clients: int = gauge("bankclient_clients", "Number of clients in the benchmark.")
    phase: dict[str, float] = gauge(
        "bankclient_failover_phase_seconds",
        "Duration of each client-side phase of the last failover: waiting for timeouts, finding the "
        "leader, and waiting for the first reply.",
        phase=PHASES,
    )
    phase_start: dict[str, float] = gauge(
        "bankclient_failover_phase_start_timestamp_seconds",
        "Start time of each client-side phase of the last failover, or 0 if the phase did not occur.",
        phase=PHASES,
    )

    def __init__(
        self, application: str, clients: Sequence[MeteredClient], is_rejected: Callable[[Any, Any], object]
    ) -> None:
        """Create the metrics. The caller reports each completed request to `on_done`.

        Args:
            application: The value of the `app` label.
            clients: The clients to sample on each scrape.
            is_rejected: Returns whether the application rejected an operation, given the operation and its result.
        """
        super().__init__(NodeLabels(app=application))
        self._clients = clients
        self._is_rejected = is_rejected
        collector = Collector(self)
        collector.before_scrape.append(self._refresh)
        self.registry: CollectorRegistry = new_registry()
        self.registry.register(collector)

    def on_done(self, client: MeteredClient, request: Request) -> None:
        """Record a completed request."""
        gap_ns = client.gap.last_ns
        self.gap.observe(gap_ns / NS_PER_S)
        if request.outcome != OK:
            self.requests["failed" if request.outcome == FAILED else "unknown"] += 1
        else:
            self.requests["rejected" if self._is_rejected(request.op, request.result) else "ok"] += 1
            self.request_duration.observe((request.finished_ns - request.started_ns) / NS_PER_S)
            steps = [step for pool in client.pools for step in pool.log.steps_since(request.finished_ns - gap_ns)]
            if steps:
                self._record_phases(
                    model.ClientOutage(
                        "",
                        request.finished_ns - gap_ns,
                        request.finished_ns,
                        request.sent_ns,
                        tuple(model.Step(*step) for step in steps if step.time_ns <= request.finished_ns),
                    )
                )

    def render(self) -> bytes:
        """Return the metrics in the Prometheus text format."""
        return generate_latest(self.registry)

    def _record_phases(self, outage: model.ClientOutage) -> None:
        durations_ns = dict.fromkeys(PHASES, 0)
        starts_ns = dict.fromkeys(PHASES, 0)
        cursor_ns = outage.start_ns
        timeline = [*iter_client_phases(outage, {}), (outage.end_ns, FIRST_COMMIT, "", "")]
        for stop_ns, phase, _, _ in timeline:
            end_ns = min(stop_ns, outage.sent_ns) if phase != FIRST_COMMIT else stop_ns
            if phase == FIRST_COMMIT:
                cursor_ns = max(outage.sent_ns, outage.start_ns)
            if end_ns > cursor_ns:
                starts_ns[phase] = starts_ns[phase] or cursor_ns
                durations_ns[phase] += end_ns - cursor_ns
                cursor_ns = end_ns
        for phase in PHASES:
            self.phase[phase] = durations_ns[phase] / NS_PER_S
            self.phase_start[phase] = to_wall_time_ns(starts_ns[phase]) / NS_PER_S if starts_ns[phase] else 0.0

    def _refresh(self) -> None:
        clients = self._clients
        pools = {pool for client in clients for pool in client.pools}
        self.clients = len(clients)
        self.in_flight = sum(client.in_flight for client in clients)
        for cause in ReconnectCause:
            self.reconnects[cause] = sum(pool.log.reconnects[cause] for pool in pools)
        self.waiting = (
            max((client.gap.waiting_ns(client.pools[0].now_ns()) for client in clients), default=0) / NS_PER_S
        )
        longest_ns = max((client.gap.longest_ns for client in clients), default=0)
        self.longest_gap = max(longest_ns / NS_PER_S, self.waiting)
