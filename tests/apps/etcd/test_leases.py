"""Tests of lease expiry and ownership, on one replica and in simulated clusters."""

from typing import Any

import pytest

from paxos_twisted.apps.etcd import errors
from paxos_twisted.apps.etcd.operations import (
    LeaseGrant,
    LeaseKeepAlive,
    LeaseLeases,
    LeaseRevoke,
    LeaseTimeToLive,
    Put,
    Txn,
)
from paxos_twisted.apps.generator import WorkloadProfile
from paxos_twisted.replica.catch_up.exported_state import make_initial_state
from paxos_twisted_lab.simulator.setup.applications import Workload
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.swarm import SimConfig, run_seed
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from tests.apps.etcd.helpers import ALL_KEYS, Replica


@pytest.mark.stage("checks")
def test_only_unrenewed_leases_expire_however_many_there_are() -> None:
    replica, ids = Replica(), range(1, 5001)
    for lease in ids:
        replica.execute(LeaseGrant(lease, 10))
    replica.now = 11
    proposed = replica.etcd.due_operations(0)
    assert 0 < len(proposed) < len(ids)
    for op in *map(LeaseKeepAlive, ids[1::2]), LeaseRevoke(1), LeaseGrant(1, 10), *proposed:
        replica.execute(op)
    replica.now = 20.9
    replica.run_due()
    assert replica.execute(LeaseLeases()).ids == (1, *ids[1::2])
    replica.now = 21.1
    replica.run_due()
    assert not replica.execute(LeaseLeases()).ids


def test_lease_from_a_snapshot_deletes_its_keys_in_one_revision() -> None:
    replica = Replica()
    for op in LeaseGrant(1, 0), *(Put(bytes([key]), lease=1) for key in b"dcba"), Put(b"c"):
        replica.execute(op)
    replica = Replica(make_initial_state(replica.state))
    assert replica.execute(LeaseTimeToLive(1)).ttl == 2
    replica.now = 3
    replica.run_due()
    assert [replica.store.get_change(position).key for position in (5, 6, 7)] == [b"a", b"b", b"d"]
    assert (replica.store.revision, replica.execute(ALL_KEYS).count) == (7, 1)
    assert (replica.execute(LeaseKeepAlive(1)).ttl, replica.execute(LeaseTimeToLive(1)).ttl) == (0, -1)


@pytest.mark.parametrize("allowed_user", [0, 1])
@pytest.mark.parametrize(
    "op",
    [LeaseRevoke(1), LeaseKeepAlive(1), LeaseTimeToLive(1, True), Put(b"a", lease=1), Txn((), (Put(b"a", lease=1),))],
)
def test_only_the_owner_and_the_operator_may_use_a_lease(op: Any, allowed_user: int) -> None:
    replica = Replica()
    replica.add_users("ann", "bob")
    replica.execute(LeaseGrant(1, 5), 1)
    assert replica.execute(op, 2) == errors.PERMISSION_DENIED
    assert replica.execute(op, allowed_user).revision


def test_lease_flood_leaves_capacity_for_other_users(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.apps.etcd.leases.USER_LEASES_MAX", 2)
    monkeypatch.setattr("paxos_twisted.apps.etcd.leases.LEASES_MAX", 3)
    replica = Replica()
    replica.add_users("ann", "bob")
    results = [replica.execute(LeaseGrant(lease, 5), user_id) for lease, user_id in enumerate((1, 1, 1, 2, 0), 1)]
    assert [result == errors.TOO_MANY_LEASES for result in results] == [False, False, True, False, True]
    replica.execute(LeaseRevoke(1))
    assert replica.execute(LeaseGrant(1, 5), 1).ttl == 5


@pytest.mark.parametrize("engine", ["multipaxos", "primary-backup"])
@pytest.mark.parametrize("fault", ["clock jump", "leader crash", "quorum loss", "pause"])
@pytest.mark.stage("checks")
def test_lease_expires_a_full_ttl_after_its_grant_or_an_outage(engine: str, fault: str) -> None:
    workload = Workload("etcd")
    workload.generate = lambda *_: LeaseGrant(1, 5)
    cluster = SimCluster(0, ClusterSpec(nodes=3, engine=engine, application=workload))
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    cluster.run(500)
    (client,) = cluster.add_clients(1, WorkloadProfile(requests=1))
    cluster.run_until(lambda: bool(client.replies), 5000, "the lease is granted")

    def get_ttls() -> set[int]:
        states = [cluster.nodes[node].state for node in cluster.get_live_nodes()]
        return {state.application.apply(LeaseTimeToLive(1), 0).ttl for state in states}

    if fault == "clock jump":
        for host in cluster.nodes.values():
            host.clock.wall_skew_ms = 10**9
    elif fault == "leader crash":
        cluster.run(3000)
        cluster.kill(cluster.wait_for_leader())
    else:
        for node in cluster.ids:
            (cluster.pause if fault == "pause" else cluster.isolate)(node)
        cluster.run(7000)
        cluster.heal_all()
    cluster.run(2500)
    assert get_ttls() <= {2, 3, 4}
    cluster.run(2300)
    assert -1 not in get_ttls()
    cluster.run_until(lambda: get_ttls() == {-1}, 3000, "the lease expires")
    cluster.finish()


@pytest.mark.parametrize("engine", ["multipaxos", "primary-backup"])
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.stage("checks")
def test_swarm_run_passes(engine: str, seed: int) -> None:
    assert not run_seed(seed, config=SimConfig(engine, "etcd")).error
