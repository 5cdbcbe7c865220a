"""Tests of the metric catalog, its naming conventions and its exposition."""

import re
import subprocess
import time
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families

from paxos_twisted.consensus.events import LeaderChanged
from paxos_twisted.consensus.multipaxos import MultiPaxos, Settings
from paxos_twisted.observability.metrics.catalog import (
    ALERT_THRESHOLDS_S,
    LEADER_CAUSES,
    Metrics,
    list_families,
    render_reference,
)
from paxos_twisted.observability.metrics.engine_metrics import ThriftyMetrics, make_engine_metrics
from paxos_twisted.observability.metrics.metric_types import (
    Histogram,
    MetricFamily,
    MetricGroup,
    NodeLabels,
    counter,
    histogram,
)
from paxos_twisted.observability.metrics.registry import new_registry
from tests.consensus.test_rtt import probe

ROOT = Path(__file__).resolve().parents[3]

LABELS = NodeLabels(
    peers=("2", "3"),
    engine="multipaxos",
    app="bank",
    ops=("balance", "deposit", "withdraw", "transfer", "unknown"),
    messages=("Prepare", "Promise", "Accept", "Learn"),
)

# Names that dashboards and alerts depend on.
STABLE_NAMES = """
paxos_build_info paxos_node_info paxos_is_leader paxos_known_leader_id paxos_round paxos_leader_changes_total
paxos_suspicions_total paxos_suspicions_cleared_total paxos_phase1_attempts_total paxos_phase1_duration_seconds
paxos_decided_slot paxos_applied_slot paxos_buffered_decisions paxos_slots_decided_total paxos_commit_duration_seconds
paxos_apply_duration_seconds paxos_client_requests_total paxos_client_request_duration_seconds
paxos_forwarded_requests_total
paxos_client_redirects_total paxos_client_connections paxos_messages_sent_total paxos_messages_received_total
paxos_network_bytes_total paxos_messages_dropped_total paxos_peer_up paxos_peer_reconnects_total paxos_peer_rtt_seconds
paxos_wal_fsync_duration_seconds paxos_wal_size_bytes paxos_wal_errors_total paxos_snapshot_duration_seconds
paxos_idempotency_keys paxos_idempotency_size_bytes
paxos_session_ttl_slots paxos_state_size_bytes paxos_state_quota_bytes
paxos_disk_free_bytes paxos_reactor_lag_seconds paxos_heartbeat_lateness_seconds paxos_state_hash_mismatches_total
paxos_failover_phase_seconds paxos_failover_phase_start_timestamp_seconds
paxos_not_ready paxos_wal_write_wait_seconds paxos_disk_space_low
"""


@pytest.fixture
def metrics() -> Metrics:
    node_metrics = Metrics(CollectorRegistry(), LABELS)
    node_metrics.node.update(node="1", engine="multipaxos", app="bank", durability="fsync", policy="sticky")
    return node_metrics


def scrape(metrics: Metrics) -> dict[str, float]:
    """Scrape the metrics into a dict keyed by "name{label=value,…}"."""
    registry = CollectorRegistry()
    registry.register(metrics.collector)
    text = generate_latest(registry).decode()
    samples: dict[str, float] = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            key = sample.name + "{" + ",".join(f"{name}={value}" for name, value in sorted(sample.labels.items())) + "}"
            assert key not in samples
            samples[key] = sample.value
    return samples


def test_catalog_contains_stable_names() -> None:
    assert set(STABLE_NAMES.split()) - {family.name for family in list_families()} == set()


@pytest.mark.parametrize("family", list_families(), ids=lambda family: family.name)
def test_family_follows_naming_conventions(family: MetricFamily) -> None:
    assert re.fullmatch(r"(paxos|chat|auction|etcd|grpc)_[a-z0-9]+(_[a-z0-9]+)*", family.name)
    assert family.name.endswith("_total") == (family.type == "counter")
    assert family.name.endswith("_info") == (family.type == "info")
    assert not re.search(r"(milliseconds|_ms(_|$)|minutes|kilobytes)", family.name)
    assert family.type != "histogram" or family.name.endswith(("_seconds", "_size"))  # Sizes are unitless counts.
    assert set(family.labels) <= {
        "engine", "app", "op", "outcome", "peer", "type", "phase", "cause", "kind", "reason", "direction", "when",
        "side", "version", "revision", "python", "twisted", "node", "durability", "policy", "path", "state", "layer",
        "grpc_type", "grpc_service", "grpc_method", "grpc_code",
    }  # fmt: skip
    assert family.help.endswith(".")
    assert "|" not in family.help


def test_names_are_unique() -> None:
    names = [family.name for family in list_families()]
    assert len(set(names)) == len(names)


@pytest.mark.parametrize(
    "family", [family for family in list_families() if family.bounds], ids=lambda family: family.name
)
def test_alert_thresholds_are_bucket_bounds(family: MetricFamily) -> None:
    assert list(family.bounds) == sorted(set(family.bounds))
    covered = [threshold for threshold in ALERT_THRESHOLDS_S if family.bounds[0] <= threshold <= family.bounds[-1]]
    assert set(covered) <= set(family.bounds)
    assert len(family.bounds) <= 16


def test_all_label_combinations_are_initialized(metrics: Metrics) -> None:
    samples = scrape(metrics)
    for family in Metrics.families:
        assert any(key.startswith(family.name) for key in samples), family.name
    assert len([key for key in samples if key.startswith("paxos_client_requests_total")]) == 5 * 10
    assert len([key for key in samples if key.startswith("paxos_messages_sent_total")]) == 2 * 4
    assert samples["paxos_client_requests_total{app=bank,op=deposit,outcome=ok}"] == 0
    assert samples["paxos_peer_rtt_seconds_count{peer=3}"] == 0
    assert samples["paxos_node_info{app=bank,durability=fsync,engine=multipaxos,node=1,policy=sticky}"] == 1
    assert samples["paxos_decided_slot{}"] == -1
    assert not [key for key in samples if "_created" in key]


def test_attribute_updates_appear_in_scrape(metrics: Metrics) -> None:
    before = scrape(metrics)
    metrics.leader_changes["suspect"] += 1
    metrics.messages_sent["2", "Accept"] += 3
    metrics.client_requests["deposit", "ok"] += 5
    metrics.wal_errors += 1
    metrics.is_leader = 1
    metrics.failover_phase["detect"] = 0.25
    metrics.commit_duration.observe(0.0100, 2)
    metrics.peer_rtt["3"].observe(99.0)
    after = scrape(metrics)
    changed = {key: value for key, value in after.items() if value != before[key]}
    assert set(after) == set(before)
    assert {key: value for key, value in changed.items() if "_bucket" not in key} == {
        "paxos_leader_changes_total{cause=suspect}": 1,
        "paxos_messages_sent_total{peer=2,type=Accept}": 3,
        "paxos_client_requests_total{app=bank,op=deposit,outcome=ok}": 5,
        "paxos_wal_errors_total{}": 1,
        "paxos_is_leader{engine=multipaxos}": 1,
        "paxos_failover_phase_seconds{phase=detect}": 0.25,
        "paxos_commit_duration_seconds_count{app=bank}": 2,
        "paxos_commit_duration_seconds_sum{app=bank}": 0.02,
        "paxos_peer_rtt_seconds_count{peer=3}": 1,
        "paxos_peer_rtt_seconds_sum{peer=3}": 99,
    }
    assert "paxos_commit_duration_seconds_bucket{app=bank,le=0.004}" not in changed
    assert changed["paxos_commit_duration_seconds_bucket{app=bank,le=0.01}"] == 2  # Bounds are inclusive.
    assert changed["paxos_commit_duration_seconds_bucket{app=bank,le=+Inf}"] == 2
    assert changed["paxos_peer_rtt_seconds_bucket{le=+Inf,peer=3}"] == 1


def test_undeclared_label_value_is_counted(metrics: Metrics) -> None:
    metrics.leader_changes["eclipse"] += 1
    assert scrape(metrics)["paxos_leader_changes_total{cause=eclipse}"] == 1


def test_gauges_are_refreshed_before_a_scrape(metrics: Metrics) -> None:
    def refresh() -> None:
        metrics.client_connections = 7

    metrics.collector.before_scrape.append(refresh)
    assert scrape(metrics)["paxos_client_connections{}"] == 7


def test_leader_change_causes_are_declared() -> None:
    doc = LeaderChanged.__doc__ or ""
    assert doc
    assert {"start", "suspect", "restore", "handover", "round", "quorum"} == set(LEADER_CAUSES)


def test_additional_group_is_exported(metrics: Metrics) -> None:
    class AuctionMetrics(MetricGroup):
        bids: dict[str, int] = counter("auction_bids_total", "Bids.", outcome=("ok", "fail"))
        lead: Histogram = histogram("auction_lead_seconds", "Time in the lead.", (1.0, 2.0))

    auction = AuctionMetrics(LABELS)
    metrics.collector.groups.append(auction)
    auction.bids["ok"] += 1
    auction.lead.observe(1.5)
    samples = scrape(metrics)
    assert samples["auction_bids_total{outcome=ok}"] == 1
    assert samples["auction_bids_total{outcome=fail}"] == 0
    assert samples["auction_lead_seconds_bucket{le=2.0}"] == 1


def test_instances_do_not_share_values(metrics: Metrics) -> None:
    other = Metrics(CollectorRegistry(), LABELS)
    metrics.leader_changes["start"] += 1
    metrics.wal_errors += 1
    assert other.leader_changes["start"] == 0
    assert other.wal_errors == 0


def test_duplicate_registration_is_rejected() -> None:
    registry = CollectorRegistry()
    Metrics(registry, LABELS)
    with pytest.raises(ValueError, match="Duplicated timeseries"):
        Metrics(registry, LABELS)


@given(st.lists(st.tuples(st.floats(-1, 20), st.integers(1, 5))))
def test_histogram_matches_naive_implementation(observations: list[tuple[float, int]]) -> None:
    bounds = (0.001, 0.01, 0.1, 1.0, 10.0)
    actual = Histogram(bounds)
    for value, count in observations:
        actual.observe(value, count)
    for text, total in actual.get_cumulative_buckets():
        assert total == sum(count for value, count in observations if max(value, 0.0) <= float(text))
    assert actual.sum == pytest.approx(sum(max(value, 0.0) * count for value, count in observations))


def test_process_metrics_work_with_restricted_proc(tmp_path: Path) -> None:
    """Deployed nodes run with systemd's `ProcSubset=pid`."""
    (tmp_path / "self").symlink_to("/proc/self")
    text = generate_latest(new_registry(str(tmp_path))).decode()
    samples = dict(line.split() for line in text.splitlines() if line.startswith("process_"))
    assert samples.keys() == {
        "process_virtual_memory_bytes",
        "process_resident_memory_bytes",
        "process_start_time_seconds",
        "process_cpu_seconds_total",
        "process_open_fds",
        "process_max_fds",
    }
    assert all(float(value) > 0 for value in samples.values())
    assert time.time() - 86_400 < float(samples["process_start_time_seconds"]) < time.time() + 1


def test_metrics_reference_is_current() -> None:
    page = (ROOT / "docs" / "metrics.md").read_text()
    assert page == render_reference(), "run: make generate"


@pytest.mark.requires("promtool")
def test_promtool_reports_no_problems() -> None:
    registry = new_registry()
    Metrics(registry, LABELS).fsync_duration.observe(0.001)
    result = subprocess.run(
        ["promtool", "check", "metrics"], input=generate_latest(registry), capture_output=True, timeout=60, check=False
    )
    assert (result.returncode, result.stdout, result.stderr) == (0, b"", b"")


def test_thrifty_metrics_report_ranking() -> None:
    engine = MultiPaxos(1, (1, 2, 3), Settings(), Random(1))
    probe(engine.rtt, {2: 70, 3: 20})
    (group,) = make_engine_metrics(engine, LABELS)
    group.refresh()
    assert isinstance(group, ThriftyMetrics)
    assert (group.rtt["2"], group.rank["2"], group.rank["3"], group.changes) == (0.07, 2, 1, 1)
