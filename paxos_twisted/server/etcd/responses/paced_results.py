"""Conversion of large results and events into `LazyMessage` objects."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted.apps.etcd.executor import measure_result
from paxos_twisted.server.etcd import pb
from paxos_twisted.server.etcd.calls import Call, LazyMessage, Part
from paxos_twisted.server.etcd.conversion import STEP_FIELDS, ResponseFactory, fill_key_value
from paxos_twisted.server.etcd.responses.range_reader import RangeReader
from paxos_twisted.server.etcd.watches.history import KEYS_PER_STEP, HistoryReader

PART_BYTES: Final = 256 * 1024
"""Size at which a part of a response ends."""

HELD_KEYS_MAX: Final = 32
"""Number of keys above which a range of a transaction is read again when its turn comes, instead of being kept."""

STEP_BYTES: Final = 1024
STRIPPED_KEY_BYTES: Final = 100
"""Approximate memory usage of a result's step, and of a key with `keys_only`. Others are shared with the store."""

_RESULT_TYPES: Final = {ops.Range: ops.RangeResult, ops.Put: ops.PutResult, ops.DeleteRange: ops.DeleteRangeResult}
_KEY_FIELDS: Final[dict[type, tuple[type[pb.RangeResponse | pb.PutResponse | pb.DeleteRangeResponse], str]]] = {
    ops.RangeResult: (pb.RangeResponse, "kvs"),
    ops.PutResult: (pb.PutResponse, "prev_kv"),
    ops.DeleteRangeResult: (pb.DeleteRangeResponse, "prev_kvs"),
}
"""The response type of each result, and the field that has its keys."""


def split_into_parts(
    batches: Iterable[Sequence[Any]], measure: Callable[[Any], int], build: Callable[[Sequence[Any]], Message]
) -> Iterator[Part]:
    """Yield parts that each `build` a bounded slice of the items, and None for each empty batch."""
    for batch in batches:
        start = size = 0
        for stop, item in enumerate(batch, 1):
            size += measure(item)
            if size >= PART_BYTES or stop in (start + KEYS_PER_STEP, len(batch)):
                yield partial(build, batch[start:stop])
                start = stop
                size = 0
        if not batch:
            yield None


def build_keys(message_type: type[Message], field: str, kvs: Sequence[ops.KeyValue]) -> Message:
    """Return a message with only a repeated or singular `KeyValue` field."""
    message = message_type()
    target = getattr(message, field)
    for kv in kvs:
        fill_key_value(target if type(target) is pb.KeyValue else target.add(), kv)
    return message


class PacedResult:
    """The reply to one call whose result is large or deferred. `txn` is the request, if it is a transaction."""

    def __init__(self, history: HistoryReader, txn: ops.Txn | None = None) -> None:
        self._txn = txn
        self._change_count: int | None = 0  # The changes of the steps so far, or None if a deferred write hides them.
        self._history = history
        self._position = history.end_position
        self._sort_bytes = self._held_bytes = 0

    def send(self, call: Call, result: Any, responses: ResponseFactory) -> None:
        """Start sending the reply."""
        header = responses.add_header(pb.RangeResponse(), result.revision).header
        message = self._convert(result, header, getattr(result, "nested", ()), self._txn)
        if call.method.response is pb.RangeStreamResponse:
            message = _join(pb.RangeStreamResponse, [("range_response", message)])
        self._history.hold(call, self._position)
        call.send_paced((message,), self._held_bytes, self._sort_bytes)

    def _convert(self, result: Any, header: Any, nested: Sequence[ops.NestedTxnResult], txn: Any = None) -> LazyMessage:
        self._held_bytes += STEP_BYTES
        match result:
            case ops.TxnResult() | ops.NestedTxnResult():
                pairs = zip(txn.success if result.succeeded else txn.failure, result.responses, strict=True)
                steps = [("responses", self._convert_step(request, step, nested)) for request, step in pairs]
                return _join(pb.TxnResponse, steps, header=header, succeeded=result.succeeded)
            case ops.DeferredResult():
                return self._convert_deferred(result, header)
            case ops.RangeResult():
                return self._convert_keys(result, result.kvs, header=header, more=result.more, count=result.count)
            case ops.DeleteRangeResult():
                return self._convert_keys(result, result.prev_kvs, header=header, deleted=result.deleted)
            case ops.PutResult():
                return self._convert_keys(result, [result.prev_kv] if result.prev_kv else [], header=header)
            case ops.TimeToLiveResult():
                self._held_bytes += 8 * len(result.keys)
                parts = split_into_parts((result.keys,), len, lambda keys: pb.LeaseTimeToLiveResponse(keys=keys))
                fields = {"ID": result.id, "TTL": result.ttl, "grantedTTL": result.granted_ttl}
                return _join(pb.LeaseTimeToLiveResponse, parts, header=header, **fields)
            case _:
                self._held_bytes += 8 * len(result.ids)
                parts = split_into_parts((result.ids,), int.bit_length, _build_leases)
                return _join(pb.LeaseLeasesResponse, parts, header=header)

    def _convert_step(self, request: Any, step: ops.StepResult, nested: Sequence[ops.NestedTxnResult]) -> LazyMessage:
        match step, self._change_count:
            case ops.Nested(index=index), _:
                assert self._txn is not None
                message = self._convert(nested[index], {}, nested, self._txn.nested[request.index])
                return _join(pb.ResponseOp, [("response_txn", message)])
            case ops.PutResult(), int(count):
                self._change_count = count + 1
            case ops.DeleteRangeResult(deleted=deleted), int(count):
                self._change_count = count + deleted
            case ops.DeferredResult(step=ops.Put() | ops.DeleteRange()), _:
                self._change_count = None
            case ops.RangeResult(revision=revision) as page, int(count) if self._should_read_again(request, page):
                base, offset = (request.revision, 0) if request.revision > 0 else (revision - bool(count), count)
                if base >= self._history.store.compact_revision:
                    step = ops.DeferredResult(revision, self._history.find_position(base + 1) + offset, request)
        assert not isinstance(step, ops.Nested)
        field = STEP_FIELDS[_RESULT_TYPES[type(step.step)] if isinstance(step, ops.DeferredResult) else type(step)]
        return _join(pb.ResponseOp, [(field, self._convert(step, {"revision": step.revision}, nested))])

    def _should_read_again(self, request: ops.Range, page: ops.RangeResult) -> bool:
        if request.revision > 0 and not isinstance(self._txn, ops.ReadTxn):  # Compaction must not fail a write.
            return False
        return len(page.kvs) > HELD_KEYS_MAX and not (request.needs_all_keys and page.count > 4 * len(page.kvs))

    def _convert_keys(self, result: object, kvs: Sequence[ops.KeyValue], **fields: Any) -> LazyMessage:
        self._held_bytes += len(kvs) * (8 if kvs and kvs[0].value else STRIPPED_KEY_BYTES)
        message_type, field = _KEY_FIELDS[type(result)]
        parts = split_into_parts((kvs,), measure_result, partial(build_keys, message_type, field))
        return _join(message_type, parts, **fields)

    def _convert_deferred(self, result: ops.DeferredResult, header: Any) -> LazyMessage:
        step = result.step
        op = step if isinstance(step, ops.Range) else ops.Range(step.key, getattr(step, "range_end", b""))
        reader = RangeReader(self._history, op, result.position)
        message_type, field = _KEY_FIELDS[_RESULT_TYPES[type(step)]]
        self._position = min(self._position, result.position)
        self._sort_bytes = max(self._sort_bytes, reader.sort_bytes)

        def generate_parts() -> Iterator[Part]:
            yield partial(message_type, header=header)
            yield from split_into_parts(reader.read(), measure_result, partial(build_keys, message_type, field))
            if isinstance(step, ops.Range):
                yield partial(pb.RangeResponse, more=reader.more, count=reader.count)
            elif isinstance(step, ops.DeleteRange):
                yield partial(pb.DeleteRangeResponse, deleted=reader.count)

        return LazyMessage(message_type, generate_parts)


def _join(message_type: type[Message], parts: Iterable[Part], **fields: Any) -> LazyMessage:
    return LazyMessage(message_type, [partial(message_type, **fields), *parts].__iter__)


def _build_leases(ids: Sequence[int]) -> pb.LeaseLeasesResponse:
    return pb.LeaseLeasesResponse(leases=[{"ID": lease_id} for lease_id in ids])
