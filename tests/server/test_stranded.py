"""Tests of nodes in one process whose files are lost while they run."""

import socket

import pytest

from paxos_twisted.server.lifecycle import NodeState
from paxos_twisted.server.web.admin_api import AdminApi
from paxos_twisted.server.web.audit import AuditLog
from paxos_twisted.server.web.responses import AdminRequestError
from paxos_twisted.storage import sqlite_store
from tests.server.test_service import RawClient, cluster, get_not_ready_causes  # noqa: F401 - a fixture

pytestmark = [pytest.mark.integration, pytest.mark.stage("core")]
# ruff: noqa: F811


def call_now(pool, on_result, function):
    on_result(True, function())


def make_admin_api(cluster, service):
    replica = service.replica
    audit_log = AuditLog(service.storage.store.path)
    event_log = service.monitor.events.event_log
    return AdminApi(cluster.config, cluster.reactor, replica.inputs, lambda: replica.components, event_log, audit_log)


def test_leader_hands_over_closes_its_port_and_keeps_its_state(cluster):
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    node = cluster.leader
    service = cluster.nodes[node]
    client = RawClient(cluster, node)
    client.read_reply()
    client.deposit(1)
    client.read_result()

    (service.storage.store.path / "node.db").unlink()
    cluster.pump(lambda: service.replica.inputs.is_stopped)
    cluster.pump(lambda: any(other.status.is_leader() for other in cluster.nodes.values()))
    while client.read_reply() is not None:  # The node closes the connection.
        pass
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", service.listener.address.port))
    assert (service.lifecycle.state, cluster.failures) == (NodeState.STRANDED, {})
    assert "node.db was deleted or moved" in service.status.not_ready_reason()
    assert get_not_ready_causes(service) == ["files_lost"]
    metrics = service.monitor.metrics
    assert (metrics.is_leader, any(metrics.peer_up.values())) == (0, False)

    api = make_admin_api(cluster, service)
    for params in {}, {"stale": True, "include_engine_state": True}, {"stale": True, "learner": 4}:
        with pytest.raises(AdminRequestError, match="serves only `paxosctl backup --stale`"):
            api.backup(params)
    assert api.backup({"stale": True}).result.code == 200


def test_loss_that_an_epoch_change_discovers_keeps_the_state(cluster, monkeypatch):
    # The test's reactor has no running thread pool.
    monkeypatch.setattr("twisted.python.threadpool.ThreadPool.callInThreadWithCallback", call_now)
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    leader = cluster.nodes[cluster.leader]
    service = next(other for other in cluster.nodes.values() if other is not leader)
    monkeypatch.setattr(sqlite_store.SqliteStore, "_check_files_if_due", lambda *_: None)
    monkeypatch.setattr("paxos_twisted.replica.membership.reconfiguration.switch_epoch", lambda *_: None)
    (service.storage.store.path / "node.db-wal").unlink()
    driver = leader.replica.components.driver
    members = tuple(
        cluster.config.node(node).to_member_info(storage_id)
        for node, storage_id in driver.status.metadata.initial_members
    )
    leader.replica.inputs.call(driver.propose_reconfiguration, members)

    cluster.pump(lambda: service.lifecycle.files_lost and not service.replica.running)
    assert cluster.failures == {}
    assert make_admin_api(cluster, service).backup({"stale": True}).result.code == 200
