"""Tests for the measurement of host load and for the outage limits."""

import pytest

from paxos_twisted.consensus.settings import Settings
from paxos_twisted.observability.metrics.catalog import Metrics
from paxos_twisted.observability.metrics.metric_types import NodeLabels, render_exposition
from paxos_twisted.observability.metrics.registry import new_registry
from paxos_twisted_lab.harness.host_load import (
    HostLoad,
    HostSample,
    describe_placement,
    find_longest_lag_s,
    measure_load,
    parse_reactor_lag,
)
from paxos_twisted_lab.harness.outage_limits import silence_limit

SECOND_NS = 10**9


@pytest.mark.parametrize(
    ("boot_times_ns", "text"),
    [
        ((0, SECOND_NS // 10, SECOND_NS), "each on its own host"),
        ((0, 300, -200), "on hosts that share one machine"),
        ((0, SECOND_NS, 300), "on hosts that share 2 machines"),
    ],
)
def test_placement_reveals_shared_machines(boot_times_ns: tuple[int, ...], text: str) -> None:
    assert describe_placement(dict(zip("abc", boot_times_ns, strict=True))) == text


def test_load_is_measured_once_per_machine_that_kept_running() -> None:
    shared, rebooted, lost = (HostSample(index * SECOND_NS, 500, 1000, 0.0, 2) for index in range(3))
    before = {"a": shared, "b": shared, "c": rebooted, "d": lost}
    after = {"b": HostSample(0, 690, 1200, 26.04, 2), "c": HostSample(9 * SECOND_NS, 5, 10, 0.0, 2)}
    (load,) = measure_load(before, after)
    assert load == HostLoad("a, b", 0.95, 26.0, 2)
    assert load.is_saturated


def test_reactor_lag_ignores_earlier_stalls() -> None:
    registry = new_registry()
    metrics = Metrics(registry, NodeLabels())

    def observe(*lags_s: float) -> dict[float, float]:
        for lag_s in lags_s:
            metrics.reactor_lag.observe(lag_s)
        return parse_reactor_lag(b"".join(render_exposition(registry)).decode())

    before, after = observe(3.0), observe(0.0001, 0.07)
    assert find_longest_lag_s([(before, after)]) == 0.064
    assert find_longest_lag_s([(after, after)]) is None


def test_silence_limit_covers_a_retried_campaign() -> None:
    settings = Settings()
    assert silence_limit(settings, 3).derivation == (
        "failure detector 820 + election backoff 390 + client backoff 200 + processing 150"
    )
    assert silence_limit(settings, 5).total_ms == 1640


def test_silence_limit_covers_the_read_timeout_of_a_client() -> None:
    assert silence_limit(Settings(delay_ms=80), 3).parts_ms["client read timeout"] == 1000
