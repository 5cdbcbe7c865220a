"""The endurance command, which injects faults, takes samples and reports the results."""

import math
import os
import re
import shutil
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import click
import msgspec
import psutil

from benchmarks.clusters import run_cluster
from benchmarks.endurance.verdict import SURVIVOR, Reading, check_readings, make_check
from benchmarks.endurance.workload import RECOVERY_TIMEOUT_S, Workload, retry
from benchmarks.options import DURATION
from benchmarks.plots import create_panels, save_plot
from benchmarks.sample import percentile
from paxos_twisted.admin.admin_client import NodeError
from paxos_twisted.admin.consistency_check import (
    VERDICT_SYMBOLS,
    CheckResult,
    Verdict,
    check_consistency,
    overall_verdict,
    wait_until_quiescent,
)
from paxos_twisted.common.types import NodeId
from paxos_twisted.common.user_path import UserPath
from paxos_twisted_lab.local.cluster import EXITED, ClusterError, LocalCluster

FAULTS: Final = (
    ("kill", 2, 2),
    ("pause", 3, 3),
    ("partition", 1, 3),
    ("kill", 1, 3),
    ("partition", 3, 3),
    ("pause", 3, 2),
)
"""The fault, its target and the initial leader of each round in a cycle."""

ROUND_S: Final = 50
"""Duration of a round. Its fault lasts for a sixth of it, which exceeds the time for which a node retries a request."""

SAMPLES_PER_ROUND: Final = 5
SAMPLES_FILE: Final = "samples.jsonl"
PANELS: Final = {
    "memory_mib": "Resident memory (MiB)",
    "descriptors": "File descriptors",
    "disk_mib": "Data directory (MiB)",
    "latency_ms": "Latency (ms)",
}
LINES: Final = {
    "1": ("Node 1", "#e69f00"),
    "2": ("Node 2", "#009e73"),
    "3": ("Node 3 (never restarted)", "#0072b2"),
    "p50": ("Median", "#000000"),
    "p99": ("p99", "#cc79a7"),
}


class Run:
    """The fault schedule and the sampling of one run. Even a short run has a full cycle of faults."""

    def __init__(self, cluster: LocalCluster, workload: Workload, minutes: float) -> None:
        self._cluster = cluster
        self._workload = workload
        self._rounds = max(round(minutes * 60 / ROUND_S), len(FAULTS))
        self._round_s = minutes * 60 / self._rounds
        self._started = time.monotonic()
        self._faults: list[tuple[float, str]] = []

    def execute(self, samples: Path) -> None:
        """Run all rounds, or raise `ClusterError` if a node exits or the cluster does not recover."""
        stop = threading.Event()
        with ThreadPoolExecutor() as threads:
            sampler = threads.submit(self._sample, samples, stop)
            try:
                for number in range(self._rounds):
                    kind, target, leader = FAULTS[number % len(FAULTS)]
                    self._prefer_leader(NodeId(leader))
                    self._wait_for_round(number + 0.5)
                    self._inject(kind, NodeId(target))
                    self._cluster.wait_ready(timeout_s=RECOVERY_TIMEOUT_S)
                    self._wait_for_round(number + 1)
            finally:
                stop.set()
            sampler.result()

    @property
    def _minute(self) -> float:
        return round((time.monotonic() - self._started) / 60, 3)

    def _wait_for_round(self, position: float) -> None:
        time.sleep(max(self._started + position * self._round_s - time.monotonic(), 0))
        for node in set(self._cluster.members).difference(self._cluster.alive()):
            raise ClusterError(f"node {node} exited:\n{self._cluster.read_log_tail(node)}")

    def _prefer_leader(self, node: NodeId) -> None:
        for _ in range(4):
            if (leader := self._cluster.leader(RECOVERY_TIMEOUT_S)) == node:
                return
            with suppress(NodeError):
                self._cluster.apis[leader].post("handover", {})

    def _inject(self, kind: str, node: NodeId) -> None:
        cluster = self._cluster
        text = f"{kind} node {node} ({'leader' if cluster.leader(RECOVERY_TIMEOUT_S) == node else 'follower'})"
        self._faults.append((self._minute, text))
        click.echo(f"{self._minute:5.1f} min: {text}; {len(self._workload.problems)} problems so far")
        if kind == "partition":
            self._set_rules(f"{node}<->* partition")
        elif not (cluster.kill if kind == "kill" else cluster.pause)(node):
            raise ClusterError(f"node {node} exited before its fault")
        time.sleep(self._round_s / 6)
        if kind == "partition":
            self._set_rules()
        else:
            (cluster.start if kind == "kill" else cluster.resume)(node)

    def _set_rules(self, *rules: str) -> None:
        for api in self._cluster.apis.values():
            retry(partial(api.post, "fault", {"rules": rules}))

    def _sample(self, path: Path, stop: threading.Event) -> None:
        interval_s = self._round_s / SAMPLES_PER_ROUND
        with path.open("ab", buffering=0) as file:
            while not stop.wait(interval_s - (time.monotonic() - self._started) % interval_s):
                minute, faults, self._faults = self._minute, self._faults, []
                values = {name: round(value, 2) for name, value in self._measure()}
                file.write(msgspec.json.encode(Reading(minute, values, dict(self._workload.totals), faults)) + b"\n")

    def _measure(self) -> Iterator[tuple[str, float]]:
        yield "host_load", os.getloadavg()[0]
        latencies_s, self._workload.latencies_s = self._workload.latencies_s, []
        if latencies_s:
            yield from ((f"latency_ms/p{percent}", 1000 * percentile(latencies_s, percent)) for percent in (50, 99))
        for node in self._cluster.config.nodes:
            with suppress(OSError, psutil.Error):  # Files and processes can vanish at any time.
                yield f"disk_mib/{node.id}", sum(path.stat().st_size for path in node.data_dir.rglob("*")) / 2**20
                if (process := self._cluster.process(node.id)) and process.state != EXITED:
                    yield f"memory_mib/{node.id}", psutil.Process(process.pid).memory_info().rss / 2**20
                    yield f"descriptors/{node.id}", psutil.Process(process.pid).num_fds()
        with suppress(NodeError):
            status = self._cluster.apis[SURVIVOR].status()
            yield "leader", status.leader
            yield "sessions", status.sessions
            yield "snapshot_slot", status.snapshot.slot if status.snapshot else 0
            yield "metric_lines", self._cluster.apis[SURVIVOR].get("/metrics").count(b"\n")


def run_and_verify(minutes: float, output: Path) -> list[CheckResult]:
    """Run a cluster, write its samples and logs to `output`, and return the checks of its correctness."""
    checks = []
    with run_cluster(output, application="etcd") as cluster, ExitStack() as stack:
        stack.callback(shutil.copytree, cluster.directory / "logs", output, dirs_exist_ok=True)
        workload = stack.enter_context(closing(Workload(cluster)))
        workload.start()
        try:
            Run(cluster, workload, minutes).execute(output / SAMPLES_FILE)
            problems = workload.verify() + workload.problems
            checks.append(
                make_check("acknowledged writes, watches and replicas agree", not problems, "\n".join(problems))
            )
            checks += check_consistency(wait_until_quiescent(cluster.apis, RECOVERY_TIMEOUT_S)[0])
        except ClusterError as error:
            checks.append(make_check("the run finished", False, "\n".join([str(error), *workload.problems])))
        click.echo(f"Steps: {dict(workload.totals)}\nFailed requests: {dict(workload.errors)}")
        logs = "".join(cluster.log_path(node).read_text(encoding="utf-8", errors="replace") for node in cluster.members)
    errors = re.findall(r"^.*(?:Traceback|node \d critical).*", logs, re.MULTILINE)
    return [*checks, make_check("no node logged a traceback", not errors, "\n".join(errors[:5]))]


def plot(readings: Sequence[Reading], path: Path) -> None:
    """Plot each measure against time, with a tick for each fault."""
    figure, panels = create_panels(len(PANELS), 2.5)
    faults = [minute for reading in readings for minute, _ in reading.faults]
    legend = {}
    for axes, (measure, title) in zip(panels, PANELS.items(), strict=True):
        for line, (label, color) in LINES.items():
            values = [reading.values.get(f"{measure}/{line}", math.nan) for reading in readings]
            if not all(map(math.isnan, values)):
                minutes, width = [reading.minute for reading in readings], 1.5 if line == str(SURVIVOR) else 0.7
                (legend[label],) = axes.plot(minutes, values, color=color, linewidth=width)
        axes.set(xlabel="Minutes", ylabel=title, xlim=(0, readings[-1].minute))
        axes.grid(alpha=0.3)
    *resources, latency = panels
    for axes in resources:
        axes.set_ylim(0, 1.1 * axes.get_ylim()[1])
    latency.set(yscale="log", ylim=(0.5, None))
    latency.yaxis.set_major_formatter("{x:,.10g}")
    latency.minorticks_off()
    (legend["Fault"],) = latency.plot(faults, [0.6] * len(faults), "|", color="#d55e00")
    figure.legend(legend.values(), legend, loc="outside upper center", ncols=len(legend), frameon=False)
    save_plot(figure, path)


@click.command()
@click.option("--minutes", default=60.0, show_default=True, type=DURATION, help="Duration of the load.")
@click.option(
    "--output",
    default="build/endurance",
    show_default=True,
    type=UserPath(file_okay=False),
    help="Directory for the samples, the plot and the nodes' files.",
)
@click.option("--replot", is_flag=True, help="Only plot and check the samples of an earlier or ongoing run.")
def main(minutes: float, output: Path, replot: bool) -> None:
    """Check that resource usage levels off under etcd clients and faults."""
    samples, checks = output / SAMPLES_FILE, []
    if not replot:
        output.mkdir(parents=True, exist_ok=True)
        samples.write_bytes(b"")
        checks = run_and_verify(minutes, output)
    if samples.exists() and (readings := msgspec.json.Decoder(Reading).decode_lines(samples.read_bytes())):
        checks += check_readings(readings)
        plot(readings, output / "endurance.svg")
    else:
        checks.append(make_check("samples exist", False, f"there are none in {samples}"))
    for check in checks:
        click.echo(f"{VERDICT_SYMBOLS[check.verdict]} {check.name}" + (f": {check.text}" if check.text else ""))
    sys.exit(int(overall_verdict(checks) is not Verdict.OK))
