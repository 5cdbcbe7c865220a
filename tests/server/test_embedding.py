"""Tests of a node inside another program. `tests/test_doc_examples.py` runs the example in `docs/embedding.md`."""

import resource
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.epollreactor import EPollReactor

from paxos_twisted.config.config import Config, load
from paxos_twisted.server.options import Options, makeService
from paxos_twisted.server.service import NodeStoppedError, make_node
from paxos_twisted_lab.local.ports import allocate_ports
from tests.server.helpers import Pump

pytestmark = pytest.mark.integration


@pytest.fixture
def config(tmp_path: Path) -> Config:
    port, http_port = allocate_ports(2)
    node = f"{{id: 1, address: '127.0.0.1:{port}', http: '127.0.0.1:{http_port}', data_dir: data}}"
    (tmp_path / "cluster.yml").write_text(f"cluster: demo\napplication: bank\nsecurity: plaintext\nnodes: [{node}]\n")
    return load(tmp_path / "cluster.yml")


def wait(pump: Pump, deferred: Deferred[None]) -> Any:
    results: list[Any] = []
    deferred.addBoth(results.append)
    pump(lambda: results)
    return results[0]


@pytest.mark.parametrize("is_embedded", [True, False])
def test_only_paxosnode_changes_the_process(
    config: Config, reactor: EPollReactor, pump: Pump, monkeypatch: pytest.MonkeyPatch, is_embedded: bool
) -> None:
    process = Mock()
    monkeypatch.setenv("NOTIFY_SOCKET", "/notify")
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, 4096))
    monkeypatch.setattr(resource, "setrlimit", process.raise_fd_limit)
    monkeypatch.setattr("paxos_twisted.server.subservices.replica_service.tune_garbage_collection", process.tune_gc)
    monkeypatch.setattr("paxos_twisted.server.subservices.systemd.SystemdNotifier.send", process.notify)
    monkeypatch.setattr("paxos_twisted.server.daemon.node_process.exit_with_failure", process.exit)
    monkeypatch.setattr("signal.signal", process.handle_signal)
    monkeypatch.setattr("paxos_twisted.server.options.monotonic_reactor", lambda: reactor)
    options = Options()
    options.config, options.node_id, options["init"] = config, 1, True
    service: Any = make_node(config, 1, reactor, init=True) if is_embedded else makeService(options)
    service.startService()
    (node,) = [service] if is_embedded else service
    assert wait(pump, node.when_ready()) is None
    node.lifecycle.fail("broken")
    assert wait(pump, node.stopService()) is None
    expected = set() if is_embedded else {"raise_fd_limit", "tune_gc", "notify", "exit", "handle_signal"}
    assert {name for name, _, _ in process.mock_calls} == expected


def test_stopped_node_leaves_nothing_in_the_reactor(config: Config, reactor: EPollReactor, pump: Pump) -> None:
    readers, http = set(reactor.getReaders()), config.node(1).http
    for init in True, False:
        node = make_node(config, 1, reactor, init=init)
        assert not reactor.getDelayedCalls(), "make_node must be safe to call in a thread"
        node.startService()
        with socket.create_connection((http.host, http.port)):
            assert wait(pump, node.when_ready()) is None
            assert wait(pump, node.stopService()) is None
            assert set(reactor.getReaders()) == readers
            pump(lambda: not reactor.getDelayedCalls())
        with pytest.raises(NodeStoppedError, match="starts only once"):
            node.startService()


def test_failure_is_reported_and_node_can_be_restarted(config: Config, reactor: EPollReactor, pump: Pump) -> None:
    address, reasons = config.node(1).address, list[str]()
    node = make_node(config, 1, reactor, init=True, on_failure=reasons.append)
    with socket.create_server((address.host, address.port)):
        node.startService()
        failure = wait(pump, node.when_ready())
    assert failure.check(NodeStoppedError)
    assert reasons == [failure.getErrorMessage()]
    assert wait(pump, node.stopService()) is None
    node = make_node(config, 1, reactor)
    node.startService()
    assert wait(pump, node.when_ready()) is None
    assert wait(pump, node.stopService()) is None


DISK_FAILURE_PROGRAM = """
import gc
from twisted.internet.defer import Deferred
from twisted.internet.task import react
from paxos_twisted.config.config import load
from paxos_twisted.server.service import make_node

def fail():
    raise OSError(5, "Input/output error")

async def main(reactor):
    failed = Deferred()
    node = make_node(load("cluster.yml"), 1, reactor, init=True, on_failure=failed.callback)
    node.storage.store._run_write_loop = fail
    node.startService()
    assert (await failed).startswith("disk failure")
    await node.stopService()

try:
    react(main)
finally:
    gc.collect()
"""


def test_database_is_never_closed_after_a_disk_failure(config: Config, tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", DISK_FAILURE_PROGRAM], cwd=tmp_path, check=True, timeout=120)
    assert list(config.node(1).data_dir.glob("*-wal")), "closing the database checkpoints and deletes its WAL"
