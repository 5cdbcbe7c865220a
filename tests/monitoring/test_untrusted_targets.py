"""What a real Prometheus stores from a scraped port, which any local user can take while it is free."""

import json
import time
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest
import yaml

from paxos_twisted.checker.failover.breakdown import PHASES
from paxos_twisted_client.cli.benchmark.metrics import BenchMetrics
from paxos_twisted_lab.experiments.crash_tests import SCENARIOS
from paxos_twisted_lab.machines.metrics import ProgressMetrics, ResultMetrics, make_key
from prometheus.servers import HERE, PrometheusClient, run_prometheus, wait_until
from tests.monitoring.expressions import known_series

pytestmark = pytest.mark.requires("prometheus")

TIMEOUT_S = 120
JOBS = [job["job_name"] for job in yaml.safe_load((HERE / "prometheus.yml").read_text())["scrape_configs"]]
NAMES = {*known_series(), "filler"}


def render_largest_relay_page() -> str:
    """Render every figure of every scenario, for a report directory with the longest possible name."""
    keys = [make_key("r" * 255, name) for name in SCENARIOS]
    progress, results = ProgressMetrics(), ResultMetrics()
    progress.state[keys[-1]] = 1
    for family in results.families:
        series = [(*key, phase) for key in keys for phase in PHASES] if "phase" in family.labels else keys
        getattr(results, family.attribute).update(dict.fromkeys(series, 1 / 3))
    return (BenchMetrics("bank", [], lambda *_: False).render() + progress.render() + results.render()).decode()


PAGES = {
    "relay": render_largest_relay_page(),
    "names": "".join(f'{name}{{forged="yes"}} 1\n' for name in NAMES),
    "labels": 'bankclient_clients{cluster="other",job="other",instance="other",node="2"} 1\n',
    "timestamp": f"bankclient_clients 1 {int(time.time() + 86_400) * 1000}\n",
    "samples": "".join(f'bankclient_clients{{n="{n}"}} 1\n' for n in range(20_001)),
    "bytes": f'bankclient_clients{{n="{"x" * 2**22}"}} 1\n',
    "wide": "bankclient_clients{" + ",".join(f'l{n}="x"' for n in range(64)) + "} 1\n",
    "redirect": "",
}


class PageHandler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        _, job, page = self.path.split("/")
        body = PAGES[page]
        if (job, page) == ("bankclient", "samples"):  # Stay below the size limit.
            body = body[: body.index("\n", 30_000) + 1]
        status = f"302 Found\r\nLocation: /{job}/labels" if page == "redirect" else "200 OK"
        with suppress(OSError):
            self.wfile.write(f"HTTP/1.0 {status}\r\nContent-Type: text/plain; version=0.0.4\r\n\r\n{body}".encode())


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PrometheusClient]:
    """Run a Prometheus whose jobs all scrape every page. Each job has its own cluster, and each page is an instance."""
    with ThreadingHTTPServer(("127.0.0.1", 0), PageHandler) as pages:
        Thread(target=pages.serve_forever, daemon=True).start()

        def make_target(job: str, page: str) -> dict[str, object]:
            labels = {"cluster": job, "instance": page, "__metrics_path__": f"/{job}/{page}"}
            labels |= {} if job == "bankclient" else {"node": "1"}
            labels |= {"__scrape_interval__": "4s", "__scrape_timeout__": "4s"}  # Allow for a busy machine.
            return {"targets": [f"127.0.0.1:{pages.server_port}"], "labels": labels}

        targets = {job: json.dumps([make_target(job, page) for page in PAGES]) for job in JOBS}
        try:
            with run_prometheus(tmp_path_factory.mktemp("prometheus"), targets) as client:
                yield client
        finally:
            pages.shutdown()


def read_series(server: PrometheusClient, job: str, page: str) -> list[dict[str, str]]:
    """Wait for a successful scrape, and return the series that came from the page."""
    target = f'job="{job}", instance="{page}"'
    server.wait(f'up{{{target}, forged=""}} == 1', TIMEOUT_S)
    selectors = [f'{{{target}, __name__!~"up|scrape_.*"}}', f'{{{target}, forged="yes"}}']
    series: list[dict[str, str]] = server.get("series", **{"match[]": selectors})
    return series


@pytest.mark.parametrize(
    ("job", "prefixes"),
    [("bankclient", ("bankclient_", "paxos_scenario_")), ("machine", ("bankclient_", "node_", "paxos_backup_"))],
)
def test_unauthenticated_job_keeps_only_its_own_metrics(
    server: PrometheusClient, job: str, prefixes: tuple[str, ...]
) -> None:
    stored = {series["__name__"] for series in read_series(server, job, "names")}
    assert stored == {name for name in NAMES if name.startswith(prefixes)}


def test_only_a_node_can_report_divergence(server: PrometheusClient) -> None:
    for job in JOBS:
        read_series(server, job, "names")
    alerts = 'ALERTS{alertname="PaxosStateDiverged"}'
    server.wait(f"timestamp({alerts}) > {time.time()}", TIMEOUT_S)
    assert {series["cluster"] for series in server.get("series", **{"match[]": alerts})} == {"paxosnode"}


def test_complete_failover_test_keeps_all_its_series(server: PrometheusClient) -> None:
    samples = [line for line in PAGES["relay"].splitlines() if not line.startswith(("#", "process_", "python_"))]
    assert len(read_series(server, "bankclient", "relay")) == len(samples)


@pytest.mark.parametrize("job", JOBS)
def test_target_cannot_choose_its_identity(server: PrometheusClient, job: str) -> None:
    (series,) = read_series(server, job, "labels")
    assert (series["cluster"], series.get("node")) == (job, None if job == "bankclient" else "1")


@pytest.mark.parametrize("job", JOBS)
def test_target_cannot_choose_timestamps(server: PrometheusClient, job: str) -> None:
    read_series(server, job, "timestamp")
    assert server.query(f'last_over_time(bankclient_clients{{job="{job}", instance="timestamp"}}[1h])')


@pytest.mark.parametrize("job", JOBS)
@pytest.mark.parametrize(
    ("page", "error"),
    [("samples", "sample limit"), ("bytes", "size limit"), ("wide", "label_limit"), ("redirect", "302")],
)
def test_scrape_is_rejected(server: PrometheusClient, job: str, page: str, error: str) -> None:
    def is_rejected() -> bool:
        assert not server.query(f'count(bankclient_clients{{job="{job}", instance="{page}"}})')
        targets = server.get("targets")["activeTargets"]
        return any(
            target["scrapeUrl"].endswith(f"/{job}/{page}") and error in target["lastError"] for target in targets
        )

    wait_until(is_rejected, TIMEOUT_S, error)
