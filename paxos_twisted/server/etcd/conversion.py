"""Conversion between protobuf messages and the state machine's operations and results."""

import secrets
from collections.abc import Callable
from hashlib import sha256
from typing import Any, Final

from google.protobuf.message import Message

from paxos_twisted.apps.etcd import errors
from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted.apps.etcd.limits import TXN_PARTS_MAX
from paxos_twisted.server.etcd import pb
from paxos_twisted.server.etcd.failures import make_error
from paxos_twisted.server.etcd.submission import LINEARIZABLE, LOGGED, SERIALIZABLE, Route

_NUMERIC_OPERANDS: Final[dict[int, str]] = {
    ops.CompareTarget.VERSION: "version",
    ops.CompareTarget.CREATE: "create_revision",
    ops.CompareTarget.MOD: "mod_revision",
    ops.CompareTarget.LEASE: "lease",
}


def generate_lease_id() -> int:
    """Return a random positive lease ID."""
    return secrets.randbits(63) or 1


def _parse_range(request: pb.RangeRequest) -> ops.Range:
    return ops.Range(
        request.key,
        request.range_end,
        request.limit,
        request.revision,
        request.sort_order,
        request.sort_target,
        request.keys_only,
        request.count_only,
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    )


def _parse_put(put: pb.PutRequest) -> ops.Put:
    return ops.Put(put.key, put.value, put.lease, put.prev_kv, put.ignore_value, put.ignore_lease)


def _parse_delete(request: pb.DeleteRangeRequest) -> ops.DeleteRange:
    return ops.DeleteRange(request.key, request.range_end, request.prev_kv)


def _parse_compare(compare: pb.Compare) -> ops.Compare:
    target = compare.target
    number = getattr(compare, _NUMERIC_OPERANDS.get(target, "version"))
    return ops.Compare(compare.key, compare.range_end, target, compare.result, number, compare.value)


class _TxnParser:
    """Flattener of one transaction. The protobuf decoder bounds its depth."""

    def __init__(self) -> None:
        self._nested: list[ops.NestedTxn] = []
        self._routes: set[Route] = set()
        self._part_count = 0

    def parse(self, request: pb.TxnRequest) -> tuple[ops.Txn, Route]:
        parts = self._parse_parts(request)
        if LOGGED in self._routes:
            return ops.Txn(*parts, tuple(self._nested)), LOGGED
        route = SERIALIZABLE if self._routes == {SERIALIZABLE} and not self._nested else LINEARIZABLE
        return ops.ReadTxn(*parts, tuple(self._nested)), route

    def _parse_parts(
        self, txn: pb.TxnRequest
    ) -> tuple[tuple[ops.Compare, ...], tuple[ops.Step, ...], tuple[ops.Step, ...]]:
        compare = txn.compare
        success = txn.success
        failure = txn.failure
        parse_step = self._parse_step
        self._part_count += len(compare) + len(success) + len(failure)
        if self._part_count > TXN_PARTS_MAX:
            raise make_error(errors.TOO_MANY_OPS)
        # Slicing a repeated field is faster than iterating over it, which ends with an exception.
        return (
            tuple(map(_parse_compare, compare[:])),
            tuple(map(parse_step, success[:])),
            tuple(map(parse_step, failure[:])),
        )

    def _parse_step(self, step: pb.RequestOp) -> ops.Step:
        match step.WhichOneof("kind"):
            case "request_put":
                self._routes.add(LOGGED)
                return _parse_put(step.request_put)
            case "request_range":
                self._routes.add(SERIALIZABLE if step.request_range.serializable else LINEARIZABLE)
                return _parse_range(step.request_range)
            case "request_delete_range":
                self._routes.add(LOGGED)
                return _parse_delete(step.request_delete_range)
            case "request_txn":
                self._nested.append(ops.NestedTxn(*self._parse_parts(step.request_txn)))
                return ops.Nested(len(self._nested) - 1)
            case _:
                return ops.EMPTY_STEP


def parse_request(request: Message) -> tuple[ops.EtcdOp, Route] | None:
    """Return the operation of a unary request and its route, or None if the request needs its own handler.

    Raises:
        RpcError: A transaction has too many parts.
    """
    match request:
        case pb.PutRequest():
            return _parse_put(request), LOGGED
        case pb.RangeRequest():
            return _parse_range(request), SERIALIZABLE if request.serializable else LINEARIZABLE
        case pb.TxnRequest():
            return _TxnParser().parse(request)
        case pb.DeleteRangeRequest():
            return _parse_delete(request), LOGGED
        case pb.CompactionRequest():
            return ops.Compact(request.revision), LOGGED
        case pb.LeaseGrantRequest():
            return ops.LeaseGrant(request.ID or generate_lease_id(), request.TTL), LOGGED
        case pb.LeaseRevokeRequest():
            return ops.LeaseRevoke(request.ID), LOGGED
        case pb.LeaseTimeToLiveRequest():
            return ops.LeaseTimeToLive(request.ID, request.keys), LINEARIZABLE
        case pb.LeaseLeasesRequest():
            return ops.LeaseLeases(), LINEARIZABLE
        case pb.UnlockRequest():
            return ops.DeleteRange(request.key), LOGGED
        case _:
            return None


def fill_key_value(message: pb.KeyValue, kv: ops.KeyValue) -> None:
    """Copy a version of a key into an empty `KeyValue` message."""
    message.key = kv.key
    message.create_revision = kv.create_revision
    message.mod_revision = kv.mod_revision
    message.version = kv.version
    message.value = kv.value
    if kv.lease:
        message.lease = kv.lease


def _fill_range(response: pb.RangeResponse, result: ops.RangeResult) -> None:
    response.count = result.count
    response.more = result.more
    add = response.kvs.add
    for kv in result.kvs:
        fill_key_value(add(), kv)


def _fill_put(response: pb.PutResponse, result: ops.PutResult) -> None:
    if result.prev_kv is not None:
        fill_key_value(response.prev_kv, result.prev_kv)


def _fill_delete(response: pb.DeleteRangeResponse, result: ops.DeleteRangeResult) -> None:
    response.deleted = result.deleted
    for kv in result.prev_kvs:
        fill_key_value(response.prev_kvs.add(), kv)


def _fill_txn(
    response: pb.TxnResponse, result: ops.TxnResult | ops.NestedTxnResult, nested: tuple[ops.NestedTxnResult, ...]
) -> None:
    response.succeeded = result.succeeded
    for step in result.responses:
        entry = response.responses.add()
        if isinstance(step, ops.Nested):
            entry.response_txn.header.SetInParent()
            _fill_txn(entry.response_txn, nested[step.index], nested)
        else:
            message = getattr(entry, STEP_FIELDS[type(step)])
            message.header.revision = step.revision
            _FILLERS[type(message)](message, step)


def _fill_lease(response: pb.LeaseGrantResponse | pb.LeaseKeepAliveResponse, result: ops.LeaseResult) -> None:
    response.ID, response.TTL = result.id, result.ttl


def _fill_time_to_live(response: pb.LeaseTimeToLiveResponse, result: ops.TimeToLiveResult) -> None:
    response.ID = result.id
    response.TTL = result.ttl
    response.grantedTTL = result.granted_ttl
    response.keys.extend(result.keys)


def _fill_leases(response: pb.LeaseLeasesResponse, result: ops.LeasesResult) -> None:
    add = response.leases.add
    for lease_id in result.ids:
        add().ID = lease_id


STEP_FIELDS: Final = {
    ops.RangeResult: "response_range",
    ops.PutResult: "response_put",
    ops.DeleteRangeResult: "response_delete_range",
}

_FILLERS: Final[dict[type, Callable[[Any, Any], None]]] = {
    pb.RangeResponse: _fill_range,
    pb.PutResponse: _fill_put,
    pb.DeleteRangeResponse: _fill_delete,
    pb.TxnResponse: lambda response, result: _fill_txn(response, result, result.nested),
    pb.LeaseGrantResponse: _fill_lease,
    pb.LeaseKeepAliveResponse: _fill_lease,
    pb.LeaseTimeToLiveResponse: _fill_time_to_live,
    pb.LeaseLeasesResponse: _fill_leases,
}


class ResponseFactory:
    """Builder of responses that carry one node's header."""

    def __init__(self, cluster: str, node: int) -> None:
        cluster_id = int.from_bytes(sha256(cluster.encode()).digest()[:8], "big")
        self.header = pb.ResponseHeader(cluster_id=cluster_id, member_id=node)
        self.raise_term(1)

    def raise_term(self, term: int) -> None:
        """Report `term` from now on, unless a higher one has been reported."""
        self.header.raft_term = max(self.header.raft_term, term)
        self._template = pb.PutResponse(header=self.header).SerializeToString()  # It is field 1 of every response.

    def add_header[Response: Message](self, response: Response, revision: int) -> Response:
        """Set the `header` field of a response, and return the response."""
        response.MergeFromString(self._template)
        response.header.revision = revision  # type: ignore[attr-defined]
        return response

    def convert(self, response_type: type[Message], result: Any) -> Message:
        """Return the response for a successful result."""
        if response_type is pb.RangeStreamResponse:
            wrapper = pb.RangeStreamResponse()
            _fill_range(self.add_header(wrapper.range_response, result.revision), result)
            return wrapper
        response = self.add_header(response_type(), result.revision)
        if (fill := _FILLERS.get(response_type)) is not None:
            fill(response, result)
        return response
