"""Test helpers that run Prometheus and Alertmanager with the project's configuration."""

import json
import math
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final
from urllib.error import URLError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

import yaml

from paxos_twisted.cli.prometheus_sd import configured_targets, render_targets
from paxos_twisted.config.config import Config
from paxos_twisted.config.yaml_loader import parse_yaml
from paxos_twisted_lab.local.ports import allocate_ports

HERE: Final = Path(__file__).parent

STARTUP_TIMEOUT_S: Final = 20.0
REQUEST_TIMEOUT_S: Final = 60.0
POLL_INTERVAL_S: Final = 0.2

PROGRAMS: Final = {
    "prometheus": ("prometheus",),
    "prometheus-alertmanager": ("prometheus-alertmanager", "alertmanager"),
}
"""The possible executable names for each Debian package."""


class MissingProgramError(Exception):
    """A required program is not installed."""


class WaitTimeoutError(AssertionError):
    """An awaited condition did not become true."""


def find_program(package: str) -> str:
    """Return the path of a Debian package's executable.

    Raises:
        MissingProgramError: The program is not installed.
    """
    for name in PROGRAMS[package]:
        if path := shutil.which(name):
            return path
    raise MissingProgramError(f"{PROGRAMS[package][-1]} is not installed (Debian: apt-get install {package})")


def wait_until(condition: Callable[[], bool], timeout_s: float, description: str) -> None:
    """Poll until `condition` returns true.

    Raises:
        WaitTimeoutError: `timeout_s` elapsed first.
    """
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() >= deadline:
            raise WaitTimeoutError(f"timed out after {timeout_s:g} s waiting for: {description}")
        time.sleep(POLL_INTERVAL_S)


class PrometheusClient:
    """Access to a test Prometheus server's HTTP API and target files."""

    def __init__(self, port: int, directory: Path) -> None:
        self.address = f"http://127.0.0.1:{port}"
        self._targets = directory / "targets"

    def set_targets(self, name: str, text: str) -> None:
        """Atomically replace a target file, which Prometheus reloads automatically."""
        path = self._targets / f"{name}.yml"
        temp_path = path.with_suffix(".new")
        temp_path.write_text(text, encoding="utf-8")
        temp_path.replace(path)

    def get(self, path: str, **parameters: object) -> Any:
        """Call an API endpoint and return the `data` field of the response.

        Raises:
            URLError: The server is unreachable or rejected the request.
        """
        body = urlencode(parameters, doseq=True).encode()
        request = Request(f"{self.address}/api/v1/{path}", data=body if parameters else None)
        with urlopen(request, timeout=REQUEST_TIMEOUT_S) as response:
            return json.load(response)["data"]

    def query(self, expr: str) -> list[tuple[dict[str, str], float]]:
        """Run an instant query and return the labels and value of each series."""
        return [(series["metric"], float(series["value"][1])) for series in self.get("query", query=expr)["result"]]

    def count_samples(self, expr: str, start: float, end: float) -> int:
        """Count the non-NaN samples of `expr` between two Unix times, at one-second resolution."""
        result = self.get("query_range", query=expr, start=start, end=end, step=1)["result"]
        return sum(not math.isnan(float(value)) for series in result for _, value in series["values"])

    def wait(self, expr: str, timeout_s: float) -> None:
        """Wait until `expr` returns at least one series.

        Raises:
            WaitTimeoutError: `timeout_s` elapsed first.
        """
        wait_until(lambda: bool(self.query(expr)), timeout_s, expr)


class AlertmanagerClient:
    """Access to a test Alertmanager's HTTP API."""

    def __init__(self, port: int) -> None:
        self.address = f"http://127.0.0.1:{port}"

    def alerts(self) -> list[dict[str, Any]]:
        """Return the firing alerts, each with labels, annotations and a `status.state` of active or suppressed.

        Raises:
            URLError: The server is unreachable.
        """
        with urlopen(f"{self.address}/api/v2/alerts", timeout=REQUEST_TIMEOUT_S) as response:
            result: list[dict[str, Any]] = json.load(response)
            return result


@contextmanager
def run_prometheus(
    directory: Path, targets: Mapping[str, str], for_duration: str | None = None, cert_dir: Path | None = None
) -> Iterator[PrometheusClient]:
    """Run Prometheus with the project's configuration and rules.

    Args:
        directory: The directory for configuration, data and logs.
        targets: The contents of each target file, by name.
        for_duration: A replacement for every alert's `for` duration, such as "2s".
        cert_dir: The directory with Prometheus's certificate, or None to scrape without TLS.

    Raises:
        MissingProgramError: Prometheus is not installed.
    """
    command = [find_program("prometheus")]
    shutil.copytree(HERE / "rules", directory / "rules")
    settings: Any = parse_yaml((HERE / "prometheus.yml").read_text("utf-8"))[0]
    if cert_dir is None:
        for job in settings["scrape_configs"]:
            job.pop("scheme", None)
            job.pop("tls_config", None)
    else:
        (directory / "certs").symlink_to(cert_dir)
    (directory / "prometheus.yml").write_text(yaml.safe_dump(settings), encoding="utf-8")
    if for_duration is not None:
        for path in (directory / "rules").glob("*.yml"):
            path.write_text(re.sub(r"\bfor: \d+\w+", f"for: {for_duration}", path.read_text("utf-8")), encoding="utf-8")
    (directory / "targets").mkdir()
    (port,) = allocate_ports(1)
    api = PrometheusClient(port, directory)
    for name, text in targets.items():
        api.set_targets(name, text)
    command += [
        f"--config.file={directory / 'prometheus.yml'}",
        f"--storage.tsdb.path={directory / 'data'}",
        f"--web.listen-address=127.0.0.1:{port}",
        "--log.level=warn",
    ]
    with run_server(command, directory / "prometheus.log", lambda: api.get("status/runtimeinfo")):
        yield api


@contextmanager
def run_alertmanager(directory: Path) -> Iterator[AlertmanagerClient]:
    """Run Alertmanager with the project's configuration.

    Raises:
        MissingProgramError: Alertmanager is not installed.
    """
    (port,) = allocate_ports(1)
    api = AlertmanagerClient(port)
    command = [
        find_program("prometheus-alertmanager"),
        f"--config.file={HERE / 'alertmanager.yml'}",
        f"--storage.path={directory / 'data'}",
        f"--web.listen-address=127.0.0.1:{port}",
        "--cluster.listen-address=",
        "--log.level=warn",
    ]
    with run_server(command, directory / "alertmanager.log", api.alerts):
        yield api


@contextmanager
def run_server(command: list[str], log: Path, probe: Callable[[], object]) -> Iterator[None]:
    """Run a server, and wait until `probe` reaches it."""

    def is_ready() -> bool:
        try:
            probe()
        except URLError, ConnectionError, TimeoutError:
            return False
        return True

    with (
        log.open("wb") as output,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as process,
    ):
        try:
            wait_until(lambda: process.poll() is not None or is_ready(), STARTUP_TIMEOUT_S, f"{command[0]} startup")
            if process.poll() is not None:
                raise WaitTimeoutError(f"{command[0]} exited: {log.read_text(encoding='utf-8')}")
            yield
        finally:
            process.kill()


def render_node_targets(config: Config) -> str:
    """Render the configured nodes as a `file_sd_configs` file."""
    return render_targets(config.shared.cluster, configured_targets(config))
