"""Export of the metrics that applications declare.

Each replica updates them as it applies the log, so all nodes report the same values apart from replication lag.
"""

from collections.abc import Iterator
from typing import Any

from prometheus_client import Metric

from paxos_twisted.observability.metrics.metric_types import MetricFamily, MetricGroup, NodeLabels, counter, gauge
from paxos_twisted.statemachine.state_machine import MetricSpec, StateMachine


class ApplicationMetrics(MetricGroup):
    """The metrics of one application."""

    def __init__(self, labels: NodeLabels, application: StateMachine) -> None:
        super().__init__(labels)
        self._application = application
        self.is_withheld = False
        """Whether scrapes omit these metrics, because the state may be wrong."""

    def collect(self) -> Iterator[Metric]:
        """Yield the current value of each family, unless they are withheld."""
        if not self.is_withheld:
            yield from super().collect()

    def refresh(self) -> None:
        """Read the current values from the application before a scrape."""
        for family, value in zip(self.families, self._application.collect_metrics(), strict=True):
            setattr(self, family.attribute, value)


def make_application_group(application: StateMachine) -> type[ApplicationMetrics]:
    """Create a metric group class from the application's metric declarations."""
    families: dict[str, Any] = {spec.name: _declare_family(spec) for spec in application.metrics}
    description = f"Exported only by nodes that run the `{application.name}` application."
    return type(application.name.title(), (ApplicationMetrics,), families | {"__doc__": description})


def _declare_family(spec: MetricSpec) -> MetricFamily:
    declare = counter if spec.name.endswith("_total") else gauge
    family: MetricFamily = declare(spec.name, spec.description, **({spec.label: spec.values} if spec.label else {}))
    return family
