"""The Election service. A campaign is a lock request whose key has a value, and the lock's holder is the leader."""

from collections.abc import Iterator
from functools import partial
from typing import Any

from paxos_twisted.apps.etcd import errors
from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted.apps.etcd.errors import Code, RpcError
from paxos_twisted.apps.etcd.executor import measure_result
from paxos_twisted.server.etcd import failures, pb
from paxos_twisted.server.etcd.calls import Call, LazyMessage, Part
from paxos_twisted.server.etcd.conversion import ResponseFactory, fill_key_value
from paxos_twisted.server.etcd.handlers.watch_stream import WatchStream
from paxos_twisted.server.etcd.responses.paced_results import build_keys
from paxos_twisted.server.etcd.responses.range_reader import RangeReader
from paxos_twisted.server.etcd.submission import LINEARIZABLE, LOGGED, Route
from paxos_twisted.server.etcd.watches.history import KEYS_PER_STEP, HistoryReader
from paxos_twisted.server.etcd.watches.hub import MESSAGE_COST, Watcher


def parse_election_request(
    request: pb.LeaderRequest | pb.ProclaimRequest | pb.ResignRequest,
) -> tuple[ops.EtcdOp, Route]:
    """Return the operation for `Leader`, `Proclaim` or `Resign`, or raise `RpcError`."""
    if isinstance(request, pb.LeaderRequest):
        return _find_leader(request.name + b"/", request.name + b"0"), LINEARIZABLE
    if not request.HasField("leader"):
        raise RpcError(Code.UNKNOWN, '"leader" field must be provided')
    key, lease = request.leader.key, request.leader.lease
    is_candidate = ops.Compare(key, target=ops.CompareTarget.CREATE, number=request.leader.rev)
    if isinstance(request, pb.ResignRequest):
        return ops.Txn((is_candidate,), (ops.DeleteRange(key),)), LOGGED
    return ops.Txn((is_candidate,), (ops.Put(key, request.value, lease, ignore_lease=not lease),)), LOGGED


def send_election_result(history: HistoryReader, responses: ResponseFactory, call: Call, result: Any) -> None:
    """Answer a call with the result of the operation from `parse_election_request`."""
    if isinstance(result, ops.Failure):
        failures.fail_call(call, result)
    elif isinstance(result, ops.RangeResult):
        if result.kvs:
            _send_leader(history, call, responses.add_header(pb.LeaderResponse(), result.revision), result.kvs[0])
        else:
            call.finish(Code.UNKNOWN, "election: no leader")
    elif result.succeeded or call.method.name == "Resign":
        call.reply(responses.add_header(call.method.response(), result.revision))
    else:
        call.finish(Code.UNKNOWN, "election: not leader")


class ObserveStream(WatchStream):
    """An `Observe` call: a watcher of the candidates that reports every leader and every proclaimed value."""

    _leader = b""
    _search_revision = 0  # The revision at which the leader must be found, or 0 if it is known.
    _search: Iterator[list[ops.KeyValue]] | None = None

    def on_request(self, request: pb.LeaderRequest) -> None:  # type: ignore[override]
        if not self._watchers:
            self._search_revision = self._store.revision
            self._create(pb.WatchCreateRequest(key=request.name + b"/", range_end=request.name + b"0"))

    def _send(self, revision: int, response: pb.WatchResponse) -> None:
        if response.canceled:
            is_denied = errors.PERMISSION_DENIED.message in response.cancel_reason
            failures.fail_call(self.call, errors.PERMISSION_DENIED if is_denied else failures.TOO_MANY_REQUESTS)

    def _send_events(self, watcher: Watcher, cost_max: int) -> Iterator[int]:
        watched = watcher.range
        end = self._dispatcher.position
        try:
            if self._search_revision:
                self._continue_search(watcher)
            elif (position := watched.skip_unmatched(watcher.position, end)) < end:
                self._examine(watcher, position)
            else:
                watcher.position = position
        except RpcError as error:
            self.call.finish(error.code, error.message)
        if not watcher.is_canceled:
            self._requeue(watcher, is_idle=not self._search_revision and watcher.position >= end)
        yield KEYS_PER_STEP if self._search_revision else MESSAGE_COST

    def _continue_search(self, watcher: Watcher) -> None:
        if self._search is None:
            op = _find_leader(watcher.range.key, watcher.range.range_end)
            self._search = RangeReader(self._history, op, watcher.position).read()
            self._leader = b""
        if found := next(self._search, None):
            self._announce(self._search_revision, found[0])
        if found != []:
            self._search = None
            self._search_revision = 0

    def _examine(self, watcher: Watcher, position: int) -> None:
        change = self._history.get_change(position)
        watcher.position = position + 1
        if watcher.range.contains(change.key) and self._leader in (b"", change.key):
            if (kv := self._history.get_event(change).kv).version:
                self._announce(change.revision, kv)
            else:
                self._search_revision = change.revision
                watcher.position = self._history.find_position(change.revision + 1)

    def _announce(self, revision: int, kv: ops.KeyValue) -> None:
        self._leader = kv.key
        response = self._responses.add_header(pb.LeaderResponse(), revision)
        if self.call.has_room(measure_result(kv)):  # A handover need not wait for other clients' large responses.
            fill_key_value(response.kv, kv)
            self.call.send(response)
        else:
            _send_leader(self._history, self.call, response, kv)


def _find_leader(key: bytes, range_end: bytes) -> ops.Range:
    return ops.Range(key, range_end, 1, sort_order=ops.SortOrder.ASCEND, sort_target=ops.SortTarget.CREATE)


def _send_leader(history: HistoryReader, call: Call, head: pb.LeaderResponse, kv: ops.KeyValue) -> None:
    parts: list[Part] = [lambda: head, partial(build_keys, pb.LeaderResponse, "kv", (kv,))]
    history.hold(call, history.end_position)
    call.send_paced((LazyMessage(pb.LeaderResponse, parts.__iter__),))
