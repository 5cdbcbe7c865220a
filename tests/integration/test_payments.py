"""Tests of `examples/payments` under gunicorn, with HAProxy in front of both the service and the nodes."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path
from threading import Event
from typing import Any

import psutil
import pytest

from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.ports import allocate_ports
from tests.relaxed_timeouts import RELAXED_CONFIG, program_argv, wait_for_convergence

pytestmark = [pytest.mark.integration, pytest.mark.requires("haproxy")]

EXAMPLE = Path(__file__).parents[2] / "examples" / "payments"
TIMEOUT_S = 120
CALLERS = 8


@dataclass
class Service:
    cluster: LocalCluster
    gunicorn: psutil.Process
    address: str
    interrupted: list[str] = field(default_factory=list)
    """The keys of the requests that a worker accepted but did not answer."""

    def pay(self, key: str, payer: int, payee: int, amount: int) -> tuple[int, Any]:
        """Retry a payment until the response is final, and return its status and body."""
        body = json.dumps({"payer": payer, "payee": payee, "amount": amount})
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            assert self.gunicorn.status() != psutil.STATUS_ZOMBIE, "gunicorn has exited"
            with suppress(OSError, HTTPException), closing(HTTPConnection(self.address, timeout=TIMEOUT_S)) as http:
                http.request("POST", "/payments", body, {"Idempotency-Key": key})
                with http.getresponse() as response:
                    if response.status not in (502, 503, 504):
                        return response.status, json.load(response)
                    if response.status == 502:
                        self.interrupted.append(key)
            time.sleep(0.05)
        raise TimeoutError(f"payment {key} got no final response")


@contextmanager
def run_daemon(argv: list[str], environment: dict[str, str]) -> Iterator[psutil.Process]:
    with subprocess.Popen(argv, cwd=EXAMPLE, env=os.environ | environment, start_new_session=True) as process:
        try:
            yield psutil.Process(process.pid)
        finally:
            os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    directory = tmp_path_factory.mktemp("payments")
    with LocalCluster.create(directory / "cluster", extra_config=RELAXED_CONFIG) as cluster:
        cluster.start()
        cluster.wait_ready()
        for args in ("cert", "issue", "payments"), ("user", "add", "payments", "--permission", "account *"):
            subprocess.run([*program_argv("paxosctl"), "-c", cluster.config_path, *args], check=True, timeout=TIMEOUT_S)
        public, backend, balancer = (f"127.0.0.1:{port}" for port in allocate_ports(3))
        addresses = {"PAYMENTS_ADDRESS": public, "GUNICORN_ADDRESS": backend, "CLUSTER_ADDRESS": balancer}
        addresses |= {f"NODE_{node}": str(cluster.config.node(node).address) for node in cluster.alive()}
        settings = {
            "PAXOS_ENDPOINTS": balancer,
            "PAXOS_CLUSTER": cluster.config.shared.cluster,
            "PAXOS_IDENTITY": str(cluster.config_path.parent / "certs" / "payments.crt"),
            "HOME": str(directory),  # For gunicorn's control socket.
        }
        options = ["--preload", "--workers=3", "--threads=4", f"--bind={backend}"]
        with (
            run_daemon(["haproxy", "-f", "haproxy.cfg"], addresses),
            run_daemon([sys.executable, "-m", "gunicorn", *options, "payments:create_app()"], settings) as gunicorn,
        ):
            yield Service(cluster, gunicorn, public)


def test_final_errors(service: Service) -> None:
    assert service.pay("", 2, 3, 1)[0] == service.pay("negative", 2, 3, -1)[0] == 400
    assert service.pay("declined", 2, 3, 1)[0] == 402
    assert service.pay("declined", 2, 3, 2)[0] == 422


def test_retried_payments_apply_once_while_workers_and_leaders_are_killed(service: Service) -> None:
    cluster, funds, payees, stop = service.cluster, 10**6, count(100), Event()
    receipts: dict[int, tuple[int, Any]] = {}

    def pay(payee: int) -> tuple[int, Any]:
        return service.pay(f"invoice-{payee}", 1, payee, 1)

    def keep_paying() -> None:
        while not stop.is_set():
            payee = next(payees)
            receipts[payee] = pay(payee)

    def wait_for_payments() -> None:
        target = len(receipts) + 3 * CALLERS
        cluster.wait_until(lambda: len(receipts) >= target, TIMEOUT_S, "payments have stalled")

    with connect(cluster.config_path, "bank", timeout=TIMEOUT_S) as bank, ThreadPoolExecutor(CALLERS) as threads:
        bank.deposit(1, funds)
        callers = [threads.submit(keep_paying) for _ in range(CALLERS)]
        try:
            for kill_leader, kill_workers in (False, True), (True, True), (True, False):
                for node in {1, 2, 3} - {*cluster.alive()}:
                    cluster.start(node)
                cluster.wait_ready()
                wait_for_payments()
                if kill_leader:
                    cluster.kill(cluster.leader())
                for worker in service.gunicorn.children() if kill_workers else ():
                    worker.kill()
                wait_for_payments()
        finally:
            stop.set()
        for caller in callers:
            caller.result()
        sockets = [socket for worker in service.gunicorn.children() for socket in worker.net_connections()]
        node_ports = {cluster.config.node(node).address.port for node in cluster.alive()}
        assert node_ports.isdisjoint(socket.raddr.port for socket in sockets if socket.raddr), "HAProxy was bypassed"
        assert service.interrupted, "no worker was killed during a request"
        assert {status for status, _ in receipts.values()} == {201}
        assert list(threads.map(pay, receipts)) == list(receipts.values())
        assert sorted(body["balance"] for _, body in receipts.values()) == list(range(funds - len(receipts), funds))
        assert set(threads.map(bank.balance, receipts)) == {1}
        assert bank.balance(1) == funds - len(receipts)
    wait_for_convergence(cluster)
