"""Tests that build a node's services without `NodeService`."""

import errno
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred, maybeDeferred

from paxos_twisted.admin.admin_client import AdminClient
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.limits import ADMIN_TIMEOUT_S
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.replica.membership.peer_requests import Peer, QueryPeers
from paxos_twisted.server.epoch.assemble import ComponentFactory, NodeNetwork
from paxos_twisted.server.epoch.peer_fetcher import PeerFetcher, make_peer_client
from paxos_twisted.server.lifecycle import Lifecycle, NodeState
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.turn import TurnScheduler
from paxos_twisted.server.subservices import storage_service
from paxos_twisted.server.subservices.monitor import MonitorService
from paxos_twisted.server.subservices.network_services import ListenerService, PeerService
from paxos_twisted.server.subservices.replica_service import ReplicaService
from paxos_twisted.server.subservices.status import NodeStatusProvider
from paxos_twisted.server.subservices.storage_service import StorageService
from paxos_twisted.storage.directory import create
from paxos_twisted.transport.transport import SocketFactory
from tests.server.helpers import Pump
from tests.server.test_service import make_test_config

NODE = NodeId(1)


@pytest.fixture
def config(tmp_path: Path) -> Config:
    config = make_test_config(tmp_path)
    create(config.node(NODE).data_dir, "demo", NODE)
    return config


def wait_for(pump: Pump, deferred: Deferred[Any]) -> Any:
    results: list[Any] = []
    deferred.addBoth(results.append)
    pump(lambda: results)
    return results[0]


def test_draining_node_does_not_serve_again() -> None:
    lifecycle = Lifecycle(NODE)
    for state in NodeState.SERVING, NodeState.RECONFIGURING, NodeState.DRAINING, NodeState.SERVING:
        lifecycle.advance(state)
    assert lifecycle.state is NodeState.DRAINING


def test_first_failure_is_final() -> None:
    lifecycle, reasons = Lifecycle(NODE), list[str]()
    lifecycle.add_failure_observer(reasons.append)
    lifecycle.fail("first")
    lifecycle.fail("second")
    lifecycle.advance(NodeState.DRAINING)
    assert (lifecycle.state, lifecycle.failure, reasons) == (NodeState.FAILED, "first", ["first"])


def test_storage_that_stops_during_recovery_closes_the_store(config: Config, reactor: Any, pump: Pump) -> None:
    lifecycle = Lifecycle(NODE)
    storage = StorageService(config, NODE, reactor, lifecycle, FailStopDriver(lifecycle.fail))
    recovery = Deferred.fromCoroutine(storage.recover())
    lifecycle.advance(NodeState.DRAINING)
    assert wait_for(pump, storage.stopService()) is None
    assert wait_for(pump, recovery) is None
    assert storage.store.join(10)


def test_warning_about_a_full_disk_counts_the_downloaded_snapshot(
    config: Config, reactor: Any, pump: Pump, monkeypatch: pytest.MonkeyPatch
) -> None:
    lifecycle, warnings = Lifecycle(NODE), list[str]()
    storage = StorageService(config, NODE, reactor, lifecycle, FailStopDriver(lifecycle.fail))
    monkeypatch.setattr(storage_service, "enter_epoch", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    monkeypatch.setattr(storage_service, "DISK_FULL_RETRY_S", 0.01)
    monkeypatch.setattr(storage_service, "run_in_thread", lambda _reactor, function: maybeDeferred(function))
    monkeypatch.setattr(storage_service.log, "warn", warnings.append)
    wait_for(pump, Deferred.fromCoroutine(storage.recover()))
    replaced = Deferred.fromCoroutine(storage.replace_log("", Mock(), Mock(), Mock()))
    pump(lambda: warnings)
    lifecycle.advance(NodeState.DRAINING)
    wait_for(pump, replaced)
    wait_for(pump, storage.stopService())
    assert "three if the node has downloaded" in warnings[0]


def test_free_space_is_exported_only_once_it_is_measured(config: Config, reactor: Any, pump: Pump) -> None:
    lifecycle = Lifecycle(NODE)
    storage = StorageService(config, NODE, reactor, lifecycle, FailStopDriver(lifecycle.fail))
    registry = MonitorService(config, NODE, reactor, Bank(), lifecycle, storage, None).registry
    assert registry.get_sample_value("paxos_disk_free_bytes") is None
    try:
        wait_for(pump, Deferred.fromCoroutine(storage.recover()))
        pump(lambda: registry.get_sample_value("paxos_disk_free_bytes"))
    finally:
        wait_for(pump, storage.stopService())


def test_loaded_replica_uses_the_network_only_once_its_siblings_start(config: Config, reactor: Any, pump: Pump) -> None:
    lifecycle, application = Lifecycle(NODE), Bank()
    inputs = FailStopDriver(lifecycle.fail)
    storage = StorageService(config, NODE, reactor, lifecycle, inputs)
    monitor = MonitorService(config, NODE, reactor, application, lifecycle, storage, None)
    connections = ConnectionRegistry(reactor, TurnScheduler(reactor), monitor.metrics.connections_rejected, 1024)
    network = NodeNetwork(None, SocketFactory(reactor, {}), connections)
    listener, peers = ListenerService(NODE, config.node(NODE).listen, network, lifecycle), PeerService()
    factory = ComponentFactory(config, NODE, application, inputs, network, monitor.metrics, monitor.events)
    replica = ReplicaService(factory, reactor, lifecycle, storage, (monitor, listener, peers))
    status = NodeStatusProvider("demo", reactor, lifecycle, replica, storage, monitor.events, monitor.memory)
    assert status.not_ready_reason() == "the node is recovering its log"
    try:
        replica.load(wait_for(pump, Deferred.fromCoroutine(storage.recover())))
        assert replica.components is not None
        links = replica.components.links.links.values()
        assert wait_for(pump, status.get_status())["epoch"] == 0
        assert (lifecycle.state, listener.port) == (NodeState.SERVING, None)
        listener.startService()
        peers.startService()
        assert listener.port is not None
        pump(lambda: all(link.connect_error for link in links))
    finally:
        for service in listener, peers, replica:
            service.stopService()
        wait_for(pump, storage.stopService())


def test_status_queries_use_short_timeout_and_skip_unreachable_peers(config: Config) -> None:
    timeouts = []

    def make_client(peer: Peer, timeout_s: float) -> AdminClient:
        timeouts.append(timeout_s)
        return make_peer_client(None, peer, timeout_s)

    assert PeerFetcher(NODE, config.shared, make_client).execute(QueryPeers([Peer(NodeId(2))])) == []
    assert timeouts == [ADMIN_TIMEOUT_S]
