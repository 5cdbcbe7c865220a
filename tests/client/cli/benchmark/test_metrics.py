"""Integration tests for the benchmark's Prometheus endpoint and metrics file."""

import shutil
import socket
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.ports import allocate_ports
from tests.relaxed_timeouts import RELAXED_CONFIG, program_argv, wait_for_convergence

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster.create(
        tmp_path_factory.mktemp("cluster"), f=1, name="exposed", extra_config=RELAXED_CONFIG
    ) as local_cluster:
        local_cluster.start()
        local_cluster.wait_ready()
        yield local_cluster


def parse_samples(text: str) -> dict[str, float]:
    lines = [line.rsplit(" ", 1) for line in text.splitlines() if line and not line.startswith("#")]
    return {name: float(value) for name, value in lines}


def start_bench(cluster: LocalCluster, *args: str) -> subprocess.Popen[bytes]:
    command = [*program_argv("bankclient"), "--config", str(cluster.config_path), "--bench", "--no-progress", *args]
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)


def test_metrics_file_covers_bench_with_failover(cluster: LocalCluster, tmp_path: Path) -> None:
    file = tmp_path / "bench.prom"
    process = cluster.process(cluster.leader())
    assert process is not None
    args = ["--clients", "2", "-n", "300", "--metrics-file", str(file)]
    with start_bench(cluster, *args, "--at", "200", "--run", f"kill -9 {process.pid}") as bench_process:
        assert bench_process.wait(60) == 0
    samples = parse_samples(file.read_text())
    assert list(tmp_path.iterdir()) == [file]
    assert samples['bankclient_requests_total{app="bank",outcome="unknown"}'] == 0
    requests = [value for name, value in samples.items() if name.startswith("bankclient_requests_total{")]
    assert sum(requests) == samples['bankclient_request_duration_seconds_count{app="bank"}'] == 600
    assert samples['bankclient_gap_seconds_bucket{le="+Inf"}'] == 600
    assert samples["bankclient_requests_in_flight"] == 0
    assert sum(value for name, value in samples.items() if name.startswith("bankclient_reconnects_total{")) >= 2
    phase_start = samples['bankclient_failover_phase_start_timestamp_seconds{phase="first_commit"}']
    assert time.time() - 3600 < phase_start < time.time()
    phases = {name: value for name, value in samples.items() if name.startswith("bankclient_failover_phase_seconds{")}
    assert 0 < sum(phases.values()) <= samples["bankclient_longest_gap_seconds"] + 0.001
    cluster.start()
    cluster.wait_ready()


def scrape(port: int, certificate: Path | None, host: str = "127.0.0.1", scheme: str = "https") -> str:
    """Fetch the metrics as Prometheus does, which does not verify a benchmark's certificate."""
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if certificate is not None:
        context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    with urllib.request.urlopen(f"{scheme}://{host}:{port}/metrics", timeout=60, context=context) as response:
        return str(response.read().decode())


@contextmanager
def run_endless_bench(cluster: LocalCluster, *args: str) -> Iterator[int]:
    """Run a benchmark, and yield its metrics port once Prometheus can see requests there."""
    (port,) = allocate_ports(1)
    ensure_certificates(cluster.config, ["prometheus", "ann"])
    with start_bench(cluster, "--rate", "100", "-n", "100000", "--metrics-port", str(port), *args) as bench_process:
        try:
            samples: dict[str, float] = {}
            deadline = time.monotonic() + 60
            while samples.get('bankclient_request_duration_seconds_count{app="bank"}', 0) < 10:
                assert time.monotonic() < deadline
                with suppress(urllib.error.URLError):
                    samples = parse_samples(scrape(port, cluster.config.cert_dir / "prometheus.crt"))
                time.sleep(0.1)
            assert samples["bankclient_clients"] == 1
            yield port
        finally:
            bench_process.terminate()
            assert bench_process.wait(60) == 130


def test_running_bench_serves_only_prometheus(cluster: LocalCluster, tmp_path: Path) -> None:
    certs = cluster.config.cert_dir
    issue_certificates(tmp_path, cluster.config.shared.cluster, {}, ["prometheus"])
    with run_endless_bench(cluster) as port:
        for certificate, scheme in (None, "http"), (None, "https"), (certs / "ann.crt", "https"):
            with pytest.raises(urllib.error.HTTPError, match="403") as refusal:
                scrape(port, certificate, scheme=scheme)
            with refusal.value as response:
                assert b"certificate of the user prometheus" in response.read()
        with pytest.raises(OSError):  # Another CA causes a TLS alert or a reset.
            scrape(port, tmp_path / "prometheus.crt")
        if socket.has_dualstack_ipv6():
            assert "bankclient_clients" in scrape(port, certs / "prometheus.crt", "[::1]")
        with start_bench(cluster, "-n", "1", "--metrics-port", str(port)) as second:
            _, error = second.communicate(timeout=60)
            assert second.returncode == 2
            assert error.decode().startswith(f"--metrics-port {port}: ")


def test_user_without_a_certificate_can_export_metrics(cluster: LocalCluster, tmp_path: Path) -> None:
    command = [*program_argv("paxosctl"), "--config", str(cluster.config_path), "user", "token", "operator"]
    token_file = tmp_path / "operator.token"
    token_file.touch(0o600)
    token_file.write_bytes(subprocess.check_output(command))
    shutil.copy(cluster.config.cert_dir / "ca.crt", tmp_path)
    wait_for_convergence(cluster)
    with run_endless_bench(cluster, "--identity", str(token_file)) as port:
        with pytest.raises(urllib.error.HTTPError, match="403") as refusal:
            scrape(port, None)
        refusal.value.close()
