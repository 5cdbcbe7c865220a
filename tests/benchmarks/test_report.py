"""Tests for benchmark tables and system selection."""

import click
import msgspec
import pytest

from benchmarks.compare import select_systems
from benchmarks.load import Load
from benchmarks.measure import Measurement, Outage, Results, SystemInfo, SystemRun
from benchmarks.report import (
    build_load_table,
    build_ratio_table,
    build_system_table,
    build_tables,
    build_value_size_table,
    render_markdown,
)
from benchmarks.systems.etcd import Etcd


def make_measurement(system: str, load: Load, throughput: float, server_us: float = 10.0) -> Measurement:
    return Measurement(
        system=system,
        load=load,
        throughput=throughput,
        p50_ms=1.0,
        p99_ms=2.0,
        max_ms=3.0,
        server_us=server_us,
        client_us=5.0,
        rss_mb=50.0,
        written_bytes=99.0,
    )


@pytest.fixture
def results() -> Results:
    """Return results for two systems and two workloads, with a second value size for etcd."""
    small, pipelined, large = Load(64, 1), Load(8, 32), Load(64, 1, 4096)
    return Results(
        environment=["a machine"],
        systems=[
            SystemInfo("ours", "Paxos-Twisted", "1", ["default"], "paxosnode"),
            SystemInfo("etcd", "etcd", "3", ["default"], "etcd --name n1"),
        ],
        measurements=[
            *(
                make_measurement("ours", small, 300, 20),
                make_measurement("ours", small, 100, 40),
                make_measurement("ours", small, 200, 30),
            ),
            *(make_measurement("etcd", small, 50, 60), make_measurement("etcd", small, 50, 60)),
            make_measurement("ours", pipelined, 1000),
            make_measurement("etcd", large, 7),
        ],
        outages=[Outage("etcd", 1300), Outage("etcd", 1500)],
        runs=[SystemRun("ours", 1.0, 30.0), SystemRun("etcd", 2.0, 400.0)],
        notes=["Skipped: ZooKeeper is not installed."],
    )


def test_load_table_shows_median_and_spread_for_small_values(results: Results) -> None:
    rows = [row[:3] for row in build_load_table(results).rows]
    assert rows == [
        ("64 × 1", "Paxos-Twisted", "200 ±100"),
        ("64 × 1", "etcd", "50.0"),
        ("8 × 32", "Paxos-Twisted", "1,000"),
    ]


def test_value_size_table_includes_bank_for_reference(results: Results) -> None:
    rows = [row[:4] for row in build_value_size_table(results).rows]
    assert rows == [
        ("64 × 1", "16", "etcd", "50.0"),
        ("64 × 1", "4096", "etcd", "7.00"),
        ("64 × 1", "bank", "Paxos-Twisted", "200 ±100"),
    ]


def test_ratio_table_marks_missing_measurements(results: Results) -> None:
    assert build_ratio_table(results).rows == [("64 × 1", "4.00× · 0.50× · 1.00× · 1.00×"), ("8 × 32", "–")]


def test_system_table_shows_worst_gap_and_kill_count(results: Results) -> None:
    assert build_system_table(results).rows == [
        ("Paxos-Twisted", "–", "–", "0", "1.00", "30.0"),
        ("etcd", "1,400 ±100", "1,500", "2", "2.00", "400"),
    ]


def test_markdown_includes_environment_and_notes(results: Results) -> None:
    document = render_markdown(results)
    for expected in ("a machine", "etcd 3: default", "etcd, node 1: etcd --name n1", "ZooKeeper is not installed."):
        assert expected in document
    tables = [line for line in document.splitlines() if line.startswith("|")]
    assert len({line.count("|") for line in tables}) == len({len(table.columns) for table in build_tables(results)})


def test_empty_results_produce_no_tables() -> None:
    assert build_tables(Results(environment=[])) == []


def test_results_round_trip_through_json(results: Results) -> None:
    assert msgspec.json.decode(msgspec.json.encode(results), type=Results) == results


def test_unavailable_system_is_skipped_with_note(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Etcd, "unavailable_reason", classmethod(lambda cls: "etcd is not installed"))
    systems, notes = select_systems("ours,etcd")
    assert [system.name for system in systems] == ["ours"]
    assert notes == ["Skipped: etcd is not installed"]


def test_unknown_system_is_usage_error() -> None:
    with pytest.raises(click.BadParameter, match="raft"):
        select_systems("ours,raft")
