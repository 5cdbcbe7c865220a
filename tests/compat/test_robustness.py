"""The validator of etcd's robustness tests accepts the histories of their traffic under faults.

All four of its checks run. Upstream's comparison of HashKV is not part of the validator, and does not run.
The clusters use plaintext, because upstream's client has no TLS options.
"""

import json
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP
from typing import Final

import pytest

from benchmarks.clusters import run_system
from benchmarks.systems.etcd import Etcd
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.compat.faults import (
    SLOTS_PER_PHASE,
    kill,
    partition,
    pause,
    resize,
    stop_with_backlog,
    transfer_leadership,
    wait_for_writes,
)
from tests.compat.helpers import (
    TIMEOUT_S,
    fetch_json,
    list_endpoints,
    require_pinned,
    run_etcd_application,
    run_robustness,
)
from tests.compat.persisted_requests import Json, LogReader

pytestmark = pytest.mark.stage("compat")

WORKLOADS: Final = ("etcd", "kubernetes")
SKIPPED: Final = ""
ALL_PASSED: Final = dict.fromkeys(("assumptions", "linearization", "watch", "serializable"), "Success")


def record_cluster(directory: Path, workload: str, *faults: Callable[[LocalCluster, NodeId], None]) -> Path:
    """Apply each fault to the leader and to a follower of a new cluster, and return the directory of the history."""
    history = directory / "history"
    with run_etcd_application(directory, "security: plaintext\n") as cluster:
        log = LogReader(cluster)
        with run_robustness("record", history, workload, *list_endpoints(cluster, "").split(",")):
            wait_for_writes(cluster)
            for fault in faults:
                for targets_leader in (True, False):
                    leader = cluster.leader()
                    fault(cluster, next(node for node in cluster.members if (node == leader) == targets_leader))
                    cluster.wait_ready()
                    wait_for_writes(cluster)
                    log.catch_up()
        log.catch_up()
    (history / "requests.json").write_text(json.dumps(log.requests))
    assert not find_repeated_puts(history), "applied twice"
    return history


def find_repeated_puts(history: Path) -> Counter[tuple[str, str]]:
    """Return the puts that the log has more often than the clients sent them.

    The validator would overlook a repeated transaction whose comparison fails. Nearly every put has a unique value, but
    the Kubernetes compactor sends the same transaction again after an error.
    """

    def count_puts(requests: list[Json]) -> Counter[tuple[str, str]]:
        return Counter(
            (operation["Put"]["Key"], json.dumps(operation["Put"]["Value"]))
            for request in requests
            for branch in ("OperationsOnSuccess", "OperationsOnFailure")
            for operation in (request.get("Txn") or {}).get(branch) or ()
            if operation["Type"] == "put-operation"
        )

    return count_puts(json.loads((history / "requests.json").read_text())) - count_puts(Reports(history).requests)


def validate(history: Path, *etcd_data_dirs: Path) -> object:
    """Return the status of each check. The validator prints the violations."""
    command = [require_pinned("robustness"), "validate", history, *etcd_data_dirs]
    subprocess.run(list(map(str, command)), check=True, timeout=4 * TIMEOUT_S)
    return json.loads((history / "results.json").read_text())


class Reports:
    """The clients' reports, by the check that examines them. Each file is a sequence of indented JSON objects."""

    def __init__(self, history: Path) -> None:
        self._files: dict[Path, list[Json]] = {
            path: json.loads("[" + path.read_text().replace("\n}\n{", "},{") + "]")
            for path in history.glob("client-*/*.json")
        }
        records = [record for records in self._files.values() for record in records]
        self.requests = [record["Input"] for record in records if "Input" in record]
        reads = sorted((r for r in records if r.get("Output", {}).get("Range")), key=lambda read: read["Call"])
        self.current_reads = [r["Output"] for r in reads if r["Input"]["Range"]["Revision"] == 0]
        self.past_reads = [r["Output"] for r in reads if 0 < r["Input"]["Range"]["Revision"] < r["Output"]["Revision"]]
        self.watches = [[r["Events"] for r in watch.get("Responses", ()) if r.get("Events")] for watch in records]

    def save(self) -> None:
        for path, records in self._files.items():
            path.write_text("\n".join(map(json.dumps, records)))


def assert_valid(history: Path, *etcd_data_dirs: Path) -> None:
    assert validate(history, *etcd_data_dirs) == ALL_PASSED, history
    reports = Reports(history)
    counts = len(reports.current_reads), len(reports.past_reads), sum(map(len, reports.watches))
    print("checked {} current reads, {} past reads and {} watch responses".format(*counts))
    assert all(counts), "a check had nothing to examine"


@pytest.mark.parametrize("workload", WORKLOADS)
def test_history_under_faults_is_valid(tmp_path: Path, workload: str) -> None:
    assert_valid(record_cluster(tmp_path, workload, kill, pause, partition, resize))


@pytest.mark.parametrize("workload", WORKLOADS)
def test_history_under_graceful_stops_and_transfers_is_valid(tmp_path: Path, workload: str) -> None:
    assert_valid(record_cluster(tmp_path, workload, transfer_leadership, *[stop_with_backlog] * 3))


def wait_for_etcd_writes(endpoint: str) -> None:
    def read_applied() -> int:
        return int(fetch_json(f"{endpoint}/v3/maintenance/status", {})["raftAppliedIndex"])

    target, deadline = read_applied() + SLOTS_PER_PHASE, time.monotonic() + TIMEOUT_S
    while read_applied() < target:
        assert time.monotonic() < deadline, "the clients made no progress"
        time.sleep(0.2)


@pytest.mark.parametrize("workload", WORKLOADS)
def test_history_of_real_etcd_is_valid(tmp_path: Path, workload: str) -> None:
    """This control kills and pauses the leader. The other faults need our admin API."""
    require_pinned("etcd")
    etcd, history = Etcd(tls=False), tmp_path / "history"
    with run_system(etcd, tmp_path) as directory:
        endpoints = {node: f"http://{host}:{port}" for node, (host, port) in etcd.addresses().items()}
        with run_robustness("record", history, workload, *endpoints.values()):
            wait_for_etcd_writes(endpoints[1])
            for signal in (SIGKILL, SIGSTOP):
                leader = etcd.leader()
                follower = next(endpoint for node, endpoint in endpoints.items() if node != leader)
                etcd.send_signal(leader, signal)
                wait_for_etcd_writes(follower)
                if signal == SIGKILL:
                    etcd.restart(leader)
                else:
                    etcd.send_signal(leader, SIGCONT)
                wait_for_etcd_writes(follower)
        etcd.stop()
        assert_valid(history, *(directory / f"n{node}" for node in endpoints))


@pytest.fixture(scope="module")
def short_history(tmp_path_factory: pytest.TempPathFactory) -> Path:
    history = record_cluster(tmp_path_factory.mktemp("short"), "etcd")
    assert_valid(history)
    return history


def miscount_current_read(reports: Reports) -> None:
    reports.current_reads[1]["Range"]["Count"] += 1


def miscount_past_read(reports: Reports) -> None:
    reports.past_reads[0]["Range"]["Count"] += 1


def lose_event(reports: Reports) -> None:
    max(reports.watches, key=len)[1].pop()


@pytest.mark.parametrize(
    ("falsify", "expected"),
    [
        (miscount_current_read, {"linearization": "Failure", "watch": SKIPPED, "serializable": SKIPPED}),
        (miscount_past_read, {"serializable": "Failure"}),
        (lose_event, {"watch": "Failure"}),
    ],
)
def test_validator_rejects_one_wrong_response(
    short_history: Path, tmp_path: Path, falsify: Callable[[Reports], None], expected: dict[str, str]
) -> None:
    history = shutil.copytree(short_history, tmp_path / "history")
    reports = Reports(history)
    falsify(reports)
    reports.save()
    assert validate(history) == ALL_PASSED | expected
