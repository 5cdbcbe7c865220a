"""The section that measures the etcd API with etcd's own `benchmark` tool."""

import re
from contextlib import closing
from functools import partial
from http.client import HTTPSConnection
from random import randbytes
from typing import Any, Final

import msgspec

from benchmarks.load import REQUEST_TIMEOUT_S, VALUE_BYTES, LoadError
from benchmarks.measure import wait_until_idle
from benchmarks.results import Metrics
from benchmarks.runner import Runner
from benchmarks.systems.daemons import PINNED_DIR, run_program
from benchmarks.systems.system import WireSystem
from benchmarks.usage import read_usage
from paxos_twisted.security.tls_contexts import load_credentials

TOOL: Final = PINNED_DIR / "benchmark"
WORKLOAD_S_MAX: Final = 60.0
LISTED_KEYS: Final = 500
PUTS_PER_TXN: Final = 100

PUT: Final = "put --key-size 8 --sequential-keys --key-space-size 10000 --val-size 256"
WORKLOADS: Final = {
    "put-1": f"{PUT} --total 1000",
    "put-8": f"{PUT} --total 3000 --conns 8 --clients 8",
    "put-64": f"{PUT} --total 10000 --conns 64 --clients 64",
    "put-1000": f"{PUT} --total 30000 --conns 100 --clients 1000",
    "get-1": "range foo --consistency l --total 1500",
    "get-1000": "range foo --consistency l --total 30000 --conns 100 --clients 1000",
    "stale-get-1000": "range foo --consistency s --total 30000 --conns 100 --clients 1000",
    "txn-16": "txn-put --txn-ops 16 --key-space-size 10000 --val-size 256 --total 2000 --conns 16 --clients 64",
    "list-500": "range list/ list0 --limit 500 --total 600 --conns 8 --clients 8",
    "stm-lock": "stm --stm-locker lock-client --keys 100 --total 300 --conns 8 --clients 8",
    "keepalive": "lease-keepalive --total 10000 --conns 16 --clients 64",
    "watch-fanout": "watch --streams 100 --watch-per-stream 10 --watched-key-total 1 --put-total 200 "
    "--conns 10 --clients 10",
    "put-16k": "put --key-space-size 1000 --val-size 16384 --total 3000 --conns 16 --clients 64",
}
"""The tool's arguments for each workload."""
WARM_UP: Final = f"{PUT} --total 500 --clients 16"


def run_etcd_api(runner: Runner) -> None:
    """Measure the etcd application and etcd in turn."""
    if not TOOL.exists():
        runner.skip("etcd's benchmark tool is not built; install Go and run `make .venv/peers/benchmark`")
        return
    run_tool = partial(_run_tool, fraction=runner.plan.request_fraction)
    with runner.start(runner.create_etcd_servers(), warm_up=False) as systems:
        prepared = []
        for system in systems:
            with runner.step(f"{system.title}: warm-up"):
                run_tool(system, WARM_UP)
                _create_listed_keys(system)
                prepared.append(system)
        for workload, arguments in WORKLOADS.items():
            for system in prepared * runner.plan.rounds:
                runner.record(system.title, workload, partial(run_tool, system, arguments))


def parse_report(output: str) -> Metrics:
    """Return the metrics of the tool's last summary. Short runs lack some percentiles.

    Raises:
        LoadError: A request failed, which the tool's exit code does not show.
    """
    summary = output.rpartition("Summary:")[2]
    rate = re.search(r"Requests/sec:\s+(\S+)", summary)
    if rate is None or "Error distribution" in output:
        raise LoadError("etcd's benchmark tool failed: " + " ".join(output[-200:].split()))
    # For watch events, the tool times its own loop rather than their delivery.
    latencies = [] if "Watch events" in output else re.findall(r" (50|99)% in (\S+)", summary)
    return {"rate": float(rate[1])} | {f"p{percent}_ms": float(seconds) * 1e3 for percent, seconds in latencies}


def _run_tool(system: WireSystem, arguments: str, fraction: float) -> Metrics:
    arguments = re.sub(r"(?<=total )\d+", lambda total: str(max(int(int(total[0]) * fraction), 1)), arguments)
    command = [
        str(TOOL),
        "--endpoints=" + ",".join(f"https://{host}:{port}" for host, port in system.addresses().values()),
        f"--cacert={system.cert_dir / 'ca.crt'}",
        f"--cert={system.certificate}",
        f"--key={system.certificate.with_suffix('.key')}",
        "--precise",
        *arguments.split(),
    ]
    before_s = read_usage(system.pids()).cpu_s
    metrics = parse_report(run_program(command, WORKLOAD_S_MAX))
    metrics["server_s"] = read_usage(system.pids()).cpu_s - before_s
    wait_until_idle(system)
    return metrics


def _create_listed_keys(system: WireSystem) -> None:
    """Fill and check the range that `list-500` reads. The tool cannot write under a prefix, and ignores responses."""
    puts = [
        {"request_put": {"key": b"list/%03d" % index, "value": randbytes(VALUE_BYTES)}} for index in range(LISTED_KEYS)
    ]
    for first in range(0, LISTED_KEYS, PUTS_PER_TXN):
        _call_gateway(system, "txn", success=puts[first : first + PUTS_PER_TXN])
    _, start, end, *_ = WORKLOADS["list-500"].encode().split()
    count = len(_call_gateway(system, "range", key=start, range_end=end).get("kvs", ()))
    if count != LISTED_KEYS:
        raise LoadError(f"the listed range has {count} keys instead of {LISTED_KEYS}")


def _call_gateway(system: WireSystem, method: str, **request: object) -> Any:
    tls = load_credentials(system.certificate).client_context
    with closing(HTTPSConnection(*system.addresses()[1], timeout=REQUEST_TIMEOUT_S, context=tls)) as connection:
        connection.request("POST", f"/v3/kv/{method}", msgspec.json.encode(request))
        return msgspec.json.decode(connection.getresponse().read())
