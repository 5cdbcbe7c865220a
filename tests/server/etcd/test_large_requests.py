"""Ranges, deletes and watches of any size, over gRPC and JSON on a real node."""

import pytest

from tests.server.etcd.clients import Connect

pytestmark = [pytest.mark.integration, pytest.mark.parametrize("connect", ["grpc", "json"], indirect=True)]

NODES = 1


@pytest.mark.parametrize(("count", "size", "limit"), [(800, 8192, 1025), (5000, 1024, 0)])
def test_range_is_never_shortened(connect: Connect, count: int, size: int, limit: int) -> None:
    client = connect()
    request = client.fill(b"range%d" % limit, count, size) | {"limit": limit}
    (step,) = client.call("Txn", success=[{"request_range": request}]).responses
    for page in client.call("Range", **request), step.response_range:
        assert (len(page.kvs), page.count, page.more) == (count, count, False)


def test_prefix_is_deleted_atomically(connect: Connect) -> None:
    client = connect()
    span = client.fill(b"delete", 10_001, 1)
    response = client.call("DeleteRange", **span, prev_kv=True)
    assert (response.deleted, len(response.prev_kvs), client.call("Range", **span).count) == (10_001, 10_001, 0)
    assert client.call("Range", **span, revision=response.header.revision - 1, limit=1).count == 10_001


def test_watch_can_resume_after_the_revision_in_a_header(connect: Connect) -> None:
    client = connect()
    revisions = [client.call("Put", key=b"resume", value=bytes(8192)).header.revision for _ in range(100)]
    first = next(client.watch(b"resume", start_revision=revisions[0]))
    assert [event.kv.mod_revision for event in first.events] == [at for at in revisions if at <= first.header.revision]


def test_concurrent_lists_wait_for_each_other(connect: Connect) -> None:
    span = connect().fill(b"routes", 500, 8000)
    clients = [connect() for _ in range(4)]
    calls = [client.start("Range", timeout=600, **span) for client in clients * 20]
    assert [len(call.result().kvs) for call in calls] == [500] * 80


def test_watchers_receive_a_delete_that_exceeds_the_history(connect: Connect) -> None:
    client = connect()
    span = client.fill(b"jobs", 9000, 10_000)
    start = client.call("Put", key=b"tick").header.revision
    watches = [connect().watch(**span, start_revision=start) for _ in range(9)]
    client.call("DeleteRange", **span)
    for _ in range(50):
        client.call("Put", key=b"tick")
    assert [len(next(watch).events) for watch in watches] == [9000] * 9
