"""Comparison of Multi-Paxos and EPaxos under conflicts and wide-area latency (`make bench-engines`).

    python -m benchmarks engines [--quick] [--only conflicts|wide] [--markdown FILE]

*Conflicts*: both engines receive the same writes, 0% to 100% of which go to one shared key. The benchmark covers three
and five nodes, and EPaxos with and without thrifty mode. The variants are interleaved.

*Wide*: five nodes emulate the five sites of the EPaxos paper. The message fault injector delays each peer message by
half the round-trip time between the sites. A client at each site sends one non-conflicting write at a time, which
measures commit latency. Client traffic is not delayed, so for Multi-Paxos the round trip from the site to the leader is
added to the latency measured at the leader.
"""

import json
import re
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

from benchmarks.clusters import run_cluster, scratch_directory
from benchmarks.interpreter import describe_interpreter
from benchmarks.measure import describe_host
from benchmarks.report import ResultTable, format_markdown_table, print_table
from benchmarks.sample import Summary, summarize
from paxos_twisted.common.console import make_console
from paxos_twisted.common.types import NodeId
from paxos_twisted.common.user_path import UserPath
from paxos_twisted.consensus.epaxos.quorums import fast_quorum, slow_quorum
from paxos_twisted_lab.local.cluster import LocalCluster

CONFLICT_RATES: Final = (0, 2, 10, 50, 100)
"""Percentages of operations that use the shared key. The EPaxos paper reports 0, 2 and 100."""

SITES: Final = ("CA", "VA", "EU", "OR", "JP")
"""The sites of the EPaxos paper, in node order: California, Virginia, Ireland, Oregon and Japan."""

ROUND_TRIPS_MS: Final = {
    ("CA", "VA"): 72, ("CA", "EU"): 150, ("CA", "OR"): 22, ("CA", "JP"): 112,
    ("VA", "EU"): 88, ("VA", "OR"): 70, ("VA", "JP"): 168,
    ("EU", "OR"): 144, ("EU", "JP"): 220,
    ("OR", "JP"): 120,
}  # fmt: skip
"""Round-trip times between public cloud regions, rounded to even numbers so that one-way delays are integers."""

WAN_HEARTBEAT_MS: Final = 200


class Variant(NamedTuple):
    """An engine configuration under test."""

    engine: str
    thrifty: bool = True

    def __str__(self) -> str:
        if self.engine == "multipaxos":
            return "Multi-Paxos"
        return "EPaxos, thrifty" if self.thrifty else "EPaxos, broadcast"

    @property
    def config(self) -> str:
        """Extra YAML for the cluster configuration."""
        return "" if self.engine == "multipaxos" else f"epaxos:\n  thrifty: {str(self.thrifty).lower()}\n"

    @property
    def wan_config(self) -> str:
        """Extra YAML for the cluster configuration, with timeouts suited to round trips of up to 250 ms."""
        detector = f"failure_detector:\n  heartbeat_interval: {WAN_HEARTBEAT_MS}ms\n  timeout: 5s\n"
        if self.engine == "multipaxos":
            return f"{detector}timeouts:\n  phase1: 2s\n  phase2: 2s\n"
        return f"{detector}{self.config}  retransmit_timeout: 2s\n  recovery_timeout: 5s\n"


VARIANTS: Final = (Variant("multipaxos"), Variant("epaxos"), Variant("epaxos", thrifty=False))


class RunResult(NamedTuple):
    """The result of one benchmark run."""

    throughput: float
    p50_ms: float
    p99_ms: float
    slow_percent: float
    """Percentage of instances that took the slow path. Always 0 for Multi-Paxos."""
    messages: float
    """Number of peer messages per command."""


def round_trip_ms(source: str, target: str) -> int:
    """Return the round-trip time between two sites, or 0 within a site."""
    if source == target:
        return 0
    return ROUND_TRIPS_MS[(source, target) if (source, target) in ROUND_TRIPS_MS else (target, source)]


def predict_latency_ms(site: int, variant: Variant, leader: int) -> float:
    """Return the theoretical commit latency at `site`: one round trip to a quorum, plus one to the leader if any."""
    rtts = [round_trip_ms(SITES[site], target) for target in SITES]
    if variant.engine == "multipaxos":
        quorum = sorted(round_trip_ms(SITES[leader], target) for target in SITES)[slow_quorum(len(SITES)) - 1]
        return rtts[leader] + quorum
    return sorted(rtts)[fast_quorum(len(SITES)) - 1]


def run_kvclient(cluster: LocalCluster, *options: str) -> dict[str, Any]:
    """Run `kvclient --bench` and return its JSON report.

    Raises:
        click.ClickException: The client exited with an error.
    """
    program = str(Path(sys.executable).with_name("kvclient"))
    command = [program, "--config", str(cluster.config_path), "--bench", "--no-progress", "--output", "json", *options]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise click.ClickException(
            f"{' '.join(command)} exited with code {result.returncode}: "
            f"{(result.stderr or result.stdout).strip()[-500:]}"
        )
    report: dict[str, Any] = json.loads(result.stdout)
    return report


def sum_metric(cluster: LocalCluster, pattern: str) -> float:
    """Sum the metric samples whose name and labels match `pattern`, across all nodes."""
    lines = "\n".join(cluster.apis[node].metrics() for node in cluster.members)
    return sum(float(value) for value in re.findall(rf"^{pattern} (\S+)$", lines, re.MULTILINE))


PEER_MESSAGES: Final = r'paxos_messages_sent_total\{[^}]*type="(?!Heartbeat|Progress)[^}]*\}'
SLOW_PATH_COMMITS: Final = r'paxos_epaxos_commits_total\{[^}]*path="slow"[^}]*\}'
FAST_PATH_COMMITS: Final = r'paxos_epaxos_commits_total\{[^}]*path="fast"[^}]*\}'


def measure_conflicts(cluster: LocalCluster, rate: int, requests: int) -> RunResult:
    """Run a write benchmark in which `rate` percent of the writes use the shared key."""
    before = [sum_metric(cluster, pattern) for pattern in (PEER_MESSAGES, SLOW_PATH_COMMITS, FAST_PATH_COMMITS)]
    results = run_kvclient(
        cluster, "-n", str(requests), "--clients", "16", "--outstanding", "4", "--target", "round-robin",
        "--reads", "0", "--conflicts", str(rate), "--value-size", "16",
    )  # fmt: skip
    after = [sum_metric(cluster, pattern) for pattern in (PEER_MESSAGES, SLOW_PATH_COMMITS, FAST_PATH_COMMITS)]
    messages, slow, fast = (end - start for start, end in zip(before, after, strict=True))
    totals = results["totals"]
    return RunResult(
        results["throughput_per_s"],
        totals["rtt_ms"]["median"],
        totals["rtt_ms"]["p99"],
        100 * slow / (slow + fast) if slow + fast else 0.0,
        messages / totals["answered"],
    )


def run_conflict_benchmark(
    directory: Path, nodes: int, rounds: int, requests: int
) -> dict[tuple[Variant, int], list[RunResult]]:
    """Measure every variant at every conflict rate, using new clusters in each round."""
    results: dict[tuple[Variant, int], list[RunResult]] = {}
    for _ in range(rounds):
        for variant in VARIANTS:
            with run_cluster(
                directory, nodes=nodes, engine=variant.engine, application="kv", extra_config=variant.config
            ) as cluster:
                measure_conflicts(cluster, 10, max(requests // 4, 10))  # Warm up.
                for rate in CONFLICT_RATES:
                    results.setdefault((variant, rate), []).append(measure_conflicts(cluster, rate, requests))
    return results


def build_conflict_table(results: dict[tuple[Variant, int], list[RunResult]], nodes: int) -> ResultTable:
    """Build a table with one row per conflict rate and variant."""
    rows = []
    for rate in CONFLICT_RATES:
        for variant in VARIANTS:
            runs = results[variant, rate]
            summaries = [summarize([getattr(run, name) for run in runs]) for name in RunResult._fields]
            cells = [str(summary) for summary in summaries]
            if variant.engine == "multipaxos":
                cells[3] = "–"
            rows.append((f"{rate} %", str(variant), *cells))
    return ResultTable(
        f"{nodes} nodes, 16 clients × 4 writes in flight",
        ("conflicts", "engine", "writes/s", "p50 ms", "p99 ms", "slow path %", "messages per write"),
        rows,
    )


def build_delay_rules() -> list[str]:
    """Return fault rules that delay each link by half its round-trip time."""
    return [
        f"{source + 1}->{target + 1} delay={round_trip_ms(SITES[source], SITES[target]) // 2}ms"
        for source in range(len(SITES))
        for target in range(len(SITES))
        if source != target
    ]


def run_wan_benchmark(directory: Path, variant: Variant, rounds: int, requests: int) -> tuple[int, list[Summary]]:
    """Return the leader's site index (0 for EPaxos) and the measured commit latency at each site."""
    with run_cluster(
        directory, nodes=len(SITES), engine=variant.engine, application="kv", extra_config=variant.wan_config
    ) as cluster:
        return measure_sites(cluster, variant, rounds, requests)


def measure_sites(cluster: LocalCluster, variant: Variant, rounds: int, requests: int) -> tuple[int, list[Summary]]:
    """Delay the links of a running cluster, and return the leader's site index and the latency at each site."""
    leader = cluster.leader() - 1 if variant.engine == "multipaxos" else 0
    rules = build_delay_rules()
    for node in cluster.members:
        node_rules = [rule for rule in rules if rule.startswith(f"{node}->")]
        cluster.apis[node].post("fault", {"rules": node_rules, "seed": 0})
    time.sleep(20 * WAN_HEARTBEAT_MS / 1000)  # Let the nodes measure the new delays.
    medians: list[list[float]] = [[] for _ in SITES]
    for _ in range(rounds):
        for site in range(len(SITES)):
            target_site = leader if variant.engine == "multipaxos" else site
            address = cluster.config.addresses[NodeId(target_site + 1)]
            results = run_kvclient(
                cluster, "--endpoints", address, "--cluster", "local", "-n", str(requests), "--clients", "1",
                "--reads", "0", "--conflicts", "0", "--value-size", "16", "--read-timeout", "5s",
            )  # fmt: skip
            leader_rtt_ms = round_trip_ms(SITES[site], SITES[leader]) if variant.engine == "multipaxos" else 0
            medians[site].append(results["totals"]["rtt_ms"]["median"] + leader_rtt_ms)
    return leader, [summarize(site_medians) for site_medians in medians]


def build_wan_table(results: dict[Variant, tuple[int, list[Summary]]]) -> ResultTable:
    """Build a table of the measured and theoretical latency at each site."""
    rows = []
    for index, site in enumerate(SITES):
        cells = [f"{site} (node {index + 1})"]
        for variant, (leader, summaries) in results.items():
            suffix = " (leader)" if variant.engine == "multipaxos" and leader == index else ""
            cells += [f"{summaries[index]}{suffix}", f"{predict_latency_ms(index, variant, leader):g}"]
        rows.append(tuple(cells))
    columns = ["site"]
    for variant in results:
        columns += [f"{variant}: ms", "theory"]
    return ResultTable("Five sites, one write at a time: median latency", tuple(columns), rows)


def render_markdown(tables: Sequence[ResultTable]) -> Iterator[str]:
    """Yield the tables as lines of Markdown."""
    for table in tables:
        yield f"### {table.title}\n"
        yield from format_markdown_table(table)
        yield ""


@click.command()
@click.option("--quick", is_flag=True, help="Run one short round. The results are only indicative.")
@click.option("--only", type=click.Choice(["conflicts", "wide"]), help="Run only this benchmark.")
@click.option("--markdown", type=UserPath(dir_okay=False), help="Write the tables into this file.")
def main(quick: bool, only: str | None, markdown: Path | None) -> None:
    """Compare Multi-Paxos and EPaxos under conflicts and wide-area latency."""
    rounds, requests, wan_requests = (1, 60, 5) if quick else (3, 500, 15)
    console = make_console()
    tables: list[ResultTable] = []
    with scratch_directory() as directory:
        host_description = f"{describe_host(directory)}; {describe_interpreter()}"
        console.print(host_description)
        if only != "wide":
            for nodes in (3, 5):
                tables.append(build_conflict_table(run_conflict_benchmark(directory, nodes, rounds, requests), nodes))
                print_table(tables[-1], console)
        if only != "conflicts":
            tables.append(
                build_wan_table({v: run_wan_benchmark(directory, v, min(rounds, 3), wan_requests) for v in VARIANTS})
            )
            print_table(tables[-1], console)
    if markdown is not None:
        markdown.write_text("\n".join([f"{host_description}.", "", *render_markdown(tables)]) + "\n")
