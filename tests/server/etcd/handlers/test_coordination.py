"""Elections, lease permissions and maintenance calls, over gRPC and JSON on a real cluster."""

import pytest

from paxos_twisted.server.etcd import pb
from tests.server.etcd.clients import Connect, add_user, change_user, fails_with

pytestmark = [pytest.mark.integration, pytest.mark.parametrize("connect", ["grpc", "json"], indirect=True)]


def test_observer_sees_every_leader_and_value(connect: Connect) -> None:
    ann, bob = connect(1), connect(2)
    first = ann.call("Campaign", name=b"vote", lease=ann.grant(), value=b"ann").leader
    values = (response.kv.value for response in connect(3).stream("Observe", pb.LeaderRequest(name=b"vote")))
    assert next(values) == b"ann"
    waiting = bob.start("Campaign", name=b"vote", lease=bob.grant(), value=b"bob")
    ann.wait_for_queue(b"vote", 2)
    ann.call("Proclaim", leader=first, value=b"still ann")
    assert (bob.call("Leader", name=b"vote").kv.value, waiting.done()) == (b"still ann", False)
    ann.call("Resign", leader=first)
    with fails_with("UNKNOWN", "election: not leader"):
        ann.call("Proclaim", leader=first, value=b"stale")
    bob.call("LeaseRevoke", ID=waiting.result().leader.lease)
    with fails_with("UNKNOWN", "election: no leader"):
        ann.call("Leader", name=b"vote")
    ann.call("Resign", leader=ann.call("Campaign", name=b"vote", value=b"ann again").leader)
    assert [next(values) for _ in range(3)] == [b"still ann", b"bob", b"ann again"]


def test_election_requires_permissions(connect: Connect) -> None:
    client = connect(user="", token=add_user(connect(), "outsider"))
    for name in ("Campaign", "Leader"):
        with fails_with("PERMISSION_DENIED", "permission denied"):
            client.call(name, name=b"vote")
    with fails_with("PERMISSION_DENIED", "permission denied"):
        next(client.stream("Observe", pb.LeaderRequest(name=b"vote")))


def test_lease_gives_no_access_to_keys_without_permission(connect: Connect) -> None:
    operator = connect()
    client = connect(user="", token=add_user(operator, "prod"))
    renewal = pb.LeaseKeepAliveRequest(ID=client.grant())
    for key in b"prod/a", b"prod/leader", b"prod/z":
        client.call("Put", key=key, lease=renewal.ID)
    assert next(client.stream("LeaseKeepAlive", renewal)).TTL
    change_user(operator, "set", "prod", permissions=["write prod/a", "write prod/z", "read prod/a", "read prod/z"])
    with fails_with("PERMISSION_DENIED", "permission denied"):
        next(client.stream("LeaseKeepAlive", renewal))
    for name, fields in ("LeaseTimeToLive", {"keys": True}), ("LeaseRevoke", {}):
        with fails_with("PERMISSION_DENIED", "permission denied"):
            client.call(name, ID=renewal.ID, **fields)
    assert operator.call("DeleteRange", key=b"prod/leader").deleted
    client.call("LeaseRevoke", ID=renewal.ID)


def test_maintenance_calls_succeed(connect: Connect) -> None:
    client = connect()
    assert client.call("Defragment").header.revision
    assert client.call("AuthStatus").enabled
    assert not client.call("Alarm", action="DEACTIVATE", alarm="NOSPACE").alarms
