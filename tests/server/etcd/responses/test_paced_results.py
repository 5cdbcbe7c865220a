"""Tombstones and deferred results change no response and no event."""

from collections.abc import Iterator
from random import Random
from typing import Any

import pytest
from google.protobuf import json_format
from google.protobuf.message import Message

from paxos_twisted.apps.etcd import executor, state_machine, store
from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted.replica.catch_up.exported_state import make_initial_state
from paxos_twisted.server.etcd.calls import LazyMessage
from paxos_twisted.server.etcd.conversion import ResponseFactory, parse_request
from paxos_twisted.server.etcd.responses import paced_results, range_reader
from paxos_twisted.server.etcd.schema import METHODS, Method
from paxos_twisted.server.etcd.transports import json_codec, protobuf_codec
from paxos_twisted.server.etcd.watches import history
from tests.apps.etcd.helpers import Replica
from tests.compat.random_requests import RequestGenerator

RESPONSES = ResponseFactory("test", 1)
PACED = ops.DeferredResult | ops.TxnResult | ops.RangeResult | ops.PutResult | ops.TimeToLiveResult | ops.LeasesResult


def pace(replica: Replica, method: Method, result: Any, op: Any = None) -> LazyMessage:
    messages: list[LazyMessage] = []
    call: Any = type("Call", (), {"method": method, "send_paced": lambda sent, *_: messages.extend(sent)})
    paced_results.PacedResult(replica.history, op).send(call, result, RESPONSES)
    return messages[0]


def check_in_steps(message: LazyMessage, expected: Message) -> Iterator[bool]:
    """Encode a message in both ways, and let the store change after every piece."""
    for codec in protobuf_codec, json_codec:
        data = b""
        for piece in codec.encode_in_steps(message):
            data += piece
            yield True
        assert expected == (
            json_format.Parse(data, type(expected)()) if codec is json_codec else expected.FromString(data)
        )


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.stage("checks")
def test_results_and_events_do_not_depend_on_pacing(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in history, range_reader, paced_results:
        monkeypatch.setattr(module, "KEYS_PER_STEP", 2 + seed % 2)
    monkeypatch.setattr(state_machine, "PURGE_KEYS_MAX", 1)
    monkeypatch.setattr(store, "PURGED_KEYS_PER_SPLIT", seed % 2)
    monkeypatch.setattr(paced_results, "HELD_KEYS_MAX", -1 if seed else 32)
    generator, eager, paced = RequestGenerator(seed), Replica(), Replica()
    methods, rng = {method.name: method for method in METHODS.values()}, Random(seed)
    checks: list[Iterator[bool]] = []
    tombstone_count = 0
    for step in range(1, 1200):
        name, fields = generator.make_request() if step % 40 else ("Compact", generator.make_compaction())
        if (parsed := parse_request(methods[name].request(**fields))) is None:
            continue
        op, _ = parsed
        expected = eager.execute(op)
        assert not len(eager.store.tombstones)
        with monkeypatch.context() as patch:
            patch.setattr(executor, "PURGE_KEYS_MAX", 1)
            if name in ("Txn", "DeleteRange"):
                patch.setattr(executor, "RESULT_BYTES_MAX", rng.choice((-1, -1, 100, 10**6)))
            actual = paced.execute(op)
        if isinstance(actual, PACED):
            response = RESPONSES.convert(methods[name].response, expected)
            checks.append(check_in_steps(pace(paced, methods[name], actual, op), response))
        else:
            assert actual == expected
        checks = [check for check in checks if next(check, False)]
        if rng.random() < 0.1:
            paced.execute(rng.choice((ops.Purge(0), ops.Sweep(0))))
        if not step % 300:
            paced = Replica(make_initial_state(paced.state))
        generator.revision, end = eager.store.revision, eager.store.end_position
        tombstone_count += len(paced.store.tombstones)
        positions = range(max(paced.history.start_position, end - 12), end)
        assert list(map(paced.get_event, positions)) == list(map(eager.get_event, positions))
        assert not list(paced.etcd.find_invalid_rows())
    assert tombstone_count > 50


def test_recent_range_does_not_visit_deleted_keys() -> None:
    replica = Replica()
    replica.fill(3000)
    replica.execute(ops.DeleteRange(b"k", b"l"))
    for _ in range(2):  # The keys are first under a tombstone, and then in the history.
        position = replica.store.end_position
        replica.execute(ops.Put(b"other"))
        assert len(list(replica.history.scan(b"k", b"l", position))) <= 2
        replica.run_due()


@pytest.mark.parametrize("fields", [{"limit": 40, "sort_order": 2, "sort_target": 3}, {"revision": 60}])
def test_transaction_keeps_a_range_that_is_expensive_or_old(fields: dict[str, Any]) -> None:
    replica = Replica()
    for number in range(300):
        replica.execute(ops.Put(b"k%d" % number))
    txn = ops.Txn(success=(ops.Put(b"a"), ops.Range(b"k", b"l", **fields)))
    result, method = replica.execute(txn), METHODS["/etcdserverpb.KV/Txn"]
    message = pace(replica, method, result, txn)
    replica.history.scan = None  # type: ignore[assignment, method-assign]
    assert all(check_in_steps(message, RESPONSES.convert(method.response, result)))
