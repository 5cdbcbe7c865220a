"""Message counts and latencies of a test case, as Maelstrom defines them."""

from collections.abc import Iterable, Iterator

import msgspec

from paxos_twisted_client.cli.statistics import percentile
from paxos_twisted_lab.maelstrom.harness import Harness


class Statistics(msgspec.Struct):
    """The performance of a program in one test case."""

    rate: float
    """Requests per second of load."""
    server_msgs_per_op: float
    """Messages among nodes and services per operation, including dropped messages."""
    all_msgs_per_op: float
    latency_ms: dict[str, float]
    stable_latency_ms: dict[str, float]
    """See `Workload.measure_stable_latencies`."""
    overloaded: bool

    def describe(self) -> Iterator[str]:
        """Yield the lines of the report."""
        yield (
            f"{self.rate:,.0f} requests/s; messages per operation: {self.server_msgs_per_op:,.2f} between servers, "
            f"{self.all_msgs_per_op:,.2f} in total"
        )
        for label, summary in (("Request latency", self.latency_ms), ("Stable latency", self.stable_latency_ms)):
            if summary:
                yield f"{label}: " + ", ".join(f"{name} {value:,.1f} ms" for name, value in summary.items())
        if self.overloaded:
            yield "The host was overloaded, so these figures are unreliable."


def collect_statistics(harness: Harness) -> Statistics | None:
    """Summarize a test case, or return None if it ended before any period of load did."""
    calls, periods = harness.calls, harness.load_periods
    if not calls or not periods:
        return None
    load_count = sum(call.start_ns / 1e9 <= periods[-1][1] for call in calls)
    operation_count = sum(call.kind not in harness.workload.follow_up_types for call in calls)
    return Statistics(
        round(load_count / sum(end_s - start_s for start_s, end_s in periods), 1),
        round(harness.network.server_message_count / operation_count, 2),
        round(harness.network.message_count / operation_count, 2),
        _summarize(call.end_ns - call.start_ns for call in calls if call.end_ns is not None),
        _summarize(harness.workload.measure_stable_latencies(calls)),
        harness.stalls.was_overloaded(periods[0][0], periods[-1][1]),
    )


def _summarize(durations_ns: Iterable[int]) -> dict[str, float]:
    ordered = sorted(durations_ns)
    ranks = {"median": 50, "p95": 95, "p99": 99, "max": 100}
    return {name: round(percentile(ordered, rank) / 1e6, 1) for name, rank in ranks.items()} if ordered else {}
