"""Metrics of the etcd port. They have etcd's names where these exist, so that its dashboards and alerts apply."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from prometheus_client.core import Metric

from paxos_twisted.observability.metrics.buckets import COMMIT_BOUNDS
from paxos_twisted.observability.metrics.metric_types import (
    Histogram,
    LabeledCounts,
    LabelValues,
    MetricGroup,
    NodeLabels,
    counter,
    gauge,
    histogram,
)

_LABELS: Final[dict[str, LabelValues]] = {"grpc_type": ("unary", "bidi_stream"), "grpc_service": (), "grpc_method": ()}


@dataclass(slots=True)
class MethodMetrics:
    """The measurements of one gRPC method."""

    started: int = 0
    received: int = 0
    sent: int = 0
    handled: LabeledCounts = field(default_factory=lambda: LabeledCounts(OK=0, Unavailable=0))
    """The number of finished calls by status code."""
    duration: Histogram = field(default_factory=lambda: Histogram(COMMIT_BOUNDS))


class EtcdPortMetrics(MetricGroup):
    """Exported only by nodes that serve the etcd API. Calls through the JSON gateway are included."""

    started: dict[LabelValues, int] = counter("grpc_server_started_total", "Calls started.", **_LABELS)
    handled: dict[LabelValues, int] = counter(
        "grpc_server_handled_total", "Calls finished, by status code.", **_LABELS, grpc_code=()
    )
    received: dict[LabelValues, int] = counter("grpc_server_msg_received_total", "Requests received.", **_LABELS)
    sent: dict[LabelValues, int] = counter("grpc_server_msg_sent_total", "Responses sent.", **_LABELS)
    duration: dict[LabelValues, Histogram] = histogram(
        "grpc_server_handling_seconds", "Time from the start of a call to its end.", COMMIT_BOUNDS, **_LABELS
    )
    received_bytes: int = counter("etcd_network_client_grpc_received_bytes_total", "Size of the requests received.")
    sent_bytes: int = counter("etcd_network_client_grpc_sent_bytes_total", "Size of the responses sent.")
    connections: int = gauge("etcd_network_client_connections", "Open connections of etcd clients.")

    def __init__(self) -> None:
        super().__init__(NodeLabels())
        self._methods: dict[LabelValues, MethodMetrics] = {}

    def add_method(self, path: str, *, is_streaming: bool) -> MethodMetrics:
        """Return the measurements to update for a gRPC path such as "/etcdserverpb.KV/Put"."""
        _, service, method = path.split("/")
        return self._methods.setdefault(("bidi_stream" if is_streaming else "unary", service, method), MethodMetrics())

    def collect(self) -> Iterator[Metric]:
        for labels, method in self._methods.items():
            self.started[labels] = method.started
            self.received[labels] = method.received
            self.sent[labels] = method.sent
            self.handled.update({(*labels, code): count for code, count in method.handled.items()})
            self.duration[labels] = method.duration
        return super().collect()
