"""Check that engine-specific and application-specific panels return data.

The shared fixture runs EPaxos with the auction, primary-backup with the chat, and a single etcd node.
"""

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from typing import NamedTuple

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from prometheus.recording import HEALTH, HEALTHY
from prometheus.servers import render_node_targets
from tests.monitoring.expressions import Expression, dashboard_expressions, rule_expressions
from tests.monitoring.live_prometheus import PrometheusClient, running_prometheus, wait_until
from tests.relaxed_timeouts import RELAXED_CONFIG, program_argv

pytestmark = [pytest.mark.integration, pytest.mark.skipif(not shutil.which("etcdctl"), reason="requires etcdctl")]

OPTIONAL_REASONS = ("no cluster runs this engine", "the cluster runs another application")
EXPRESSIONS = [
    entry
    for entry in dashboard_expressions()
    if entry.empty_when in OPTIONAL_REASONS or "group_left (engine)" in entry.expr
]
TIMEOUT_S = 60.0

CLUSTERS = {"one": ("epaxos", "auction"), "other": ("primary-backup", "chat"), "etcd": ("multipaxos", "etcd")}
BENCHMARKED = {"one", "other"}
CLUSTER_BY_PREFIX = {
    "paxos_epaxos": "one",
    "auction_": "one",
    "paxos_view": "other",
    "paxos_replication": "other",
    "chat_": "other",
    "etcd_": "etcd",
    "grpc_": "etcd",
}
"""The cluster that exports the metrics with each prefix."""


class MonitoredRun(NamedTuple):
    """The Prometheus server that scrapes both clusters, and the start time of the run."""

    prometheus: PrometheusClient
    start: float


def send_etcd_calls(cluster: LocalCluster, prometheus: PrometheusClient) -> bool:
    """Send a put, and return whether Prometheus has seen earlier ones."""
    certs, (node,) = cluster.config.cert_dir, cluster.config.nodes
    tls = f"--cacert={certs}/ca.crt", f"--cert={certs}/operator.crt", f"--key={certs}/operator.key"
    subprocess.run(["etcdctl", f"--endpoints=https://{node.etcd}", *tls, "put", "key", "value"], check=False)
    return bool(prometheus.query('rate(grpc_server_handled_total{grpc_code="OK"}[3s]) > 0'))


@pytest.fixture(scope="module")
def monitored(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MonitoredRun]:
    directory = tmp_path_factory.mktemp("clusters")
    with ExitStack() as stack:
        clusters = {
            name: LocalCluster.create(
                directory / name,
                0 if name == "etcd" else 1,
                name=name,
                engine=engine,
                application=application,
                extra_config=RELAXED_CONFIG,
            )
            for name, (engine, application) in CLUSTERS.items()
        }
        target_files = {f"paxosnode-{name}": render_node_targets(cluster.config) for name, cluster in clusters.items()}
        prometheus = stack.enter_context(
            running_prometheus(tmp_path_factory.mktemp("prometheus"), "[]\n", **target_files)
        )
        for cluster in clusters.values():
            stack.enter_context(cluster)
            cluster.start()
        start = time.time()
        for name, cluster in clusters.items():
            cluster.wait_ready()
            prometheus.wait(f'{HEALTH}{{cluster="{name}"}} == {HEALTHY}', TIMEOUT_S)
            if name == "etcd":
                continue
            client = [*program_argv(f"{CLUSTERS[name][1]}client"), "--config", str(cluster.config_path)]
            if name == "one":
                subprocess.run([*client, "start", "auction", "10m"], stdin=subprocess.DEVNULL, check=True)
            command = [*client, "--bench", "--no-progress"]
            command += ["--clients", "3", "--rate", "60", "-n", "100000", "--target", "round-robin"]
            bench = stack.enter_context(
                subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
                )
            )
            stack.callback(bench.kill)
        wait_until(lambda: send_etcd_calls(clusters["etcd"], prometheus), TIMEOUT_S, "etcd metrics")
        for name in BENCHMARKED:
            has_traffic = f'sum(increase(paxos_client_requests_total{{cluster="{name}", outcome="ok"}}[5s])) > 50'
            prometheus.wait(has_traffic, TIMEOUT_S)
        yield MonitoredRun(prometheus, start)


@pytest.mark.parametrize("expression", EXPRESSIONS, ids=[entry.location for entry in EXPRESSIONS])
def test_expression_returns_data(monitored: MonitoredRun, expression: Expression) -> None:
    names = {cluster for prefix, cluster in CLUSTER_BY_PREFIX.items() if prefix in expression.expr} or BENCHMARKED
    for name in names:
        expr = expression.expr
        for variable, value in {"$cluster": name, "$node": ".+", "$__rate_interval": "5s"}.items():
            expr = expr.replace(variable, value)
        wait_until(
            lambda expr=expr: monitored.prometheus.count_samples(expr, monitored.start, time.time()) > 0,
            TIMEOUT_S,
            expr,
        )


def test_throughput_is_labeled_by_engine(monitored: MonitoredRun) -> None:
    (throughput,) = [entry.expr for entry in EXPRESSIONS if entry.location == "engines: Throughput A"]
    series = monitored.prometheus.query(throughput.replace("$__rate_interval", "1h"))
    assert {labels["engine"]: labels["cluster"] for labels, _ in series} == {
        engine: name for name, (engine, _) in CLUSTERS.items()
    }


def test_epaxos_does_not_trigger_leader_alerts(monitored: MonitoredRun) -> None:
    """Every EPaxos replica reports itself as a leader, which must not trigger an alert."""
    alerts = {entry.location: entry.expr for entry in rule_expressions("alert")}
    # Poll, because a slow scrape can briefly satisfy these conditions.
    for name in "PaxosNoLeader", "PaxosLeaderFlapping", "PaxosQuorumLost":
        wait_until(lambda name=name: not monitored.prometheus.query(alerts[name]), TIMEOUT_S, f"{name} to clear")
