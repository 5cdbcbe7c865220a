"""Declarative metrics that are stored as plain Python values.

For example::

    class BankMetrics(MetricGroup):
        transfers: int = counter("bank_transfers_total", "Transfers executed.")
        errors: dict[str, int] = counter("bank_errors_total", "Rejected operations.", op=OPS)

On the class, `transfers` is a `MetricFamily` (name, type, help and labels). On an instance it is the value itself, so
hot paths can write `metrics.transfers += 1`, `metrics.errors["deposit"] += 1` or `metrics.duration.observe(0.003)`. A
family with several labels is keyed by tuples, in declaration order. Every label combination is initialized to zero.
A value of None is not exported. `Collector` exposes the values to prometheus_client.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import product
from types import SimpleNamespace
from typing import Any, ClassVar, Final

import msgspec
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric

LabelValues = tuple[str, ...]


class LabelSource(msgspec.Struct, frozen=True):
    """A placeholder for label values that are known only at startup. `name` is a field of `NodeLabels`."""

    name: str
    description: str


PEERS: Final = LabelSource("peers", "IDs of the other nodes")
ENGINE: Final = LabelSource("engine", "multipaxos, epaxos or primary-backup")
APP: Final = LabelSource("app", "the application, such as bank")
OPS: Final = LabelSource("ops", "the application's operations, and unknown")
MESSAGES: Final = LabelSource("messages", "message types of the engine and of state transfer")


class NodeLabels(msgspec.Struct, frozen=True, kw_only=True):
    """This node's values for each `LabelSource`."""

    peers: LabelValues = ()
    engine: str = ""
    app: str = ""
    ops: LabelValues = ()
    messages: LabelValues = ()


class LabeledCounts(dict[Any, int]):
    """Counts by label value. Undeclared values default to 0, so that updating a metric cannot crash the node."""

    __slots__ = ()

    def __missing__(self, key: object) -> int:
        return 0


class Histogram:
    """A histogram backed by a plain list. An observation costs about 0.2 µs."""

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = tuple(bounds)
        """Inclusive upper bounds in ascending order, without the final +Inf."""
        self.counts = [0] * (len(self.bounds) + 1)
        """The non-cumulative number of observations in each bucket."""
        self.sum = 0.0

    def observe(self, value: float, count: int = 1) -> None:
        """Record `count` observations of `value`. Negative values count as 0."""
        self.counts[bisect_left(self.bounds, value)] += count
        if value > 0.0:
            self.sum += value * count

    def get_cumulative_buckets(self) -> list[tuple[str, float]]:
        """Return (upper bound, cumulative count) pairs in the form that Prometheus expects."""
        total = 0
        buckets: list[tuple[str, float]] = []
        for bound, count in zip([*map(repr, self.bounds), "+Inf"], self.counts, strict=True):
            total += count
            buckets.append((bound, total))
        return buckets


class MetricFamily(msgspec.Struct, frozen=True, kw_only=True):
    """The declaration of one metric."""

    name: str
    type: str
    """One of "counter", "gauge", "histogram" or "info" (a constant gauge whose labels carry the data)."""
    help: str
    labels: dict[str, LabelValues | LabelSource] = {}
    bounds: tuple[float, ...] = ()
    attribute: str = ""

    def make_storage(self, labels: NodeLabels) -> Any:
        """Create the family's initial value: zero or an empty histogram, or a dict of these if it has key labels."""
        factory: Callable[[], Any] = int if self.type != "histogram" else lambda: Histogram(self.bounds)
        if self.type == "info":
            return {}
        if not self.key_labels:
            return factory()
        keys = [self._resolve_label_values(label, labels) for label in self.key_labels]
        combinations: Iterable[Any] = keys[0] if len(keys) == 1 else product(*keys)
        zeros = {key: factory() for key in combinations}
        return zeros if self.type == "histogram" else LabeledCounts(zeros)

    @property
    def key_labels(self) -> list[str]:
        """The labels that form the storage key. The others, such as `app`, are constant on a node."""
        return [name for name, values in self.labels.items() if values not in (ENGINE, APP)]

    def to_metric(self, stored: Any, labels: NodeLabels) -> Metric:
        """Convert the stored values to a prometheus_client metric."""
        if self.type == "info":
            info = GaugeMetricFamily(self.name, self.help, labels=list(stored))
            info.add_metric(list(stored.values()), 1)
            return info
        metric_classes = {
            "counter": CounterMetricFamily,
            "gauge": GaugeMetricFamily,
            "histogram": HistogramMetricFamily,
        }
        metric: Any = metric_classes[self.type](self.name, self.help, labels=list(self.labels))
        key_labels = self.key_labels
        rows = stored.items() if key_labels else [((), stored)]
        for key, value in rows:
            keys = iter(key if len(key_labels) != 1 else (key,))
            row = [
                labels.engine if values == ENGINE else labels.app if values == APP else next(keys)
                for values in self.labels.values()
            ]
            if isinstance(value, Histogram):
                metric.add_metric(row, value.get_cumulative_buckets(), value.sum)
            elif value is not None:
                metric.add_metric(row, value)
        assert isinstance(metric, Metric)
        return metric

    def _resolve_label_values(self, label: str, labels: NodeLabels) -> LabelValues:
        values = self.labels[label]
        return getattr(labels, values.name) if isinstance(values, LabelSource) else values


# The four declaration functions return Any so that each attribute can be annotated with its instance type: int, float
# or Histogram without labels, dict[str, int] with one label, and dict[tuple[str, ...], int] with several. Labels that
# are constant on a node (ENGINE, APP) are not part of the key.


def counter(name: str, help: str, **labels: LabelValues | LabelSource) -> Any:
    """Declare a counter."""
    return MetricFamily(name=name, type="counter", help=help, labels=dict(labels))


def gauge(name: str, help: str, **labels: LabelValues | LabelSource) -> Any:
    """Declare a gauge."""
    return MetricFamily(name=name, type="gauge", help=help, labels=dict(labels))


def histogram(name: str, help: str, bounds: tuple[float, ...], **labels: LabelValues | LabelSource) -> Any:
    """Declare a histogram with the given upper bucket bounds."""
    return MetricFamily(name=name, type="histogram", help=help, bounds=bounds, labels=dict(labels))


def info(name: str, help: str, *labels: str) -> Any:
    """Declare an info metric, stored as a dict of label values that is filled in at startup."""
    return MetricFamily(name=name, type="info", help=help, labels=dict.fromkeys(labels, ()))


class MetricGroup:
    """A set of related metric families, which subclasses declare as class attributes."""

    families: ClassVar[tuple[MetricFamily, ...]] = ()
    """The families of this class and its bases, in declaration order."""

    def __init_subclass__(cls) -> None:
        cls.families = tuple(
            msgspec.structs.replace(value, attribute=attribute)
            for base in cls.__mro__
            for attribute, value in vars(base).items()
            if isinstance(value, MetricFamily)
        )

    def __init__(self, labels: NodeLabels) -> None:
        self.labels = labels
        for family in self.families:
            setattr(self, family.attribute, family.make_storage(labels))

    def set_peers(self, peers: LabelValues) -> None:
        """Update the peer labels after a membership change, keeping the values of the remaining peers."""
        self.labels = msgspec.structs.replace(self.labels, peers=peers)
        for family in self.families:
            if PEERS in family.labels.values():
                old = getattr(self, family.attribute)
                new = family.make_storage(self.labels)
                new.update({key: value for key, value in old.items() if key in new})
                setattr(self, family.attribute, new)

    def collect(self) -> Iterator[Metric]:
        """Yield the current value of each family."""
        for family in self.families:
            yield family.to_metric(getattr(self, family.attribute), self.labels)


class Collector:
    """Adapter that exposes metric groups to a prometheus_client registry. Use it only on the reactor thread."""

    def __init__(self, *groups: MetricGroup) -> None:
        self.groups = list(groups)
        self.before_scrape: list[Callable[[], None]] = []
        """Callbacks that run before each scrape, to set gauges that are cheaper to compute on demand."""

    def collect(self) -> Iterator[Metric]:
        """Run the pre-scrape callbacks, then yield the metrics of every group."""
        for refresh in self.before_scrape:
            refresh()
        for group in list(self.groups):  # Copy, because a membership change during a scrape modifies the list.
            yield from group.collect()

    def describe(self) -> Iterator[Metric]:
        """Yield the families without samples, so that the registry can detect duplicate names."""
        for group in self.groups:
            for family in group.families:
                yield Metric(family.name.removesuffix("_total"), family.help, family.type.replace("info", "gauge"))


def render_exposition(registry: CollectorRegistry) -> Iterator[bytes]:
    """Yield the Prometheus text format one family at a time, because a full scrape takes 10 to 20 ms."""
    for metric in registry.collect():
        yield generate_latest(SimpleNamespace(collect=lambda family=metric: [family]))


def format_labels(labels: Mapping[str, LabelValues | LabelSource]) -> str:
    """Format labels and their possible values as Markdown."""
    parts = []
    for name, values in labels.items():
        description = values.description if isinstance(values, LabelSource) else ", ".join(values)
        parts.append(f"`{name}`" + (f" ({description})" if description else ""))
    return "; ".join(parts) or "none"
