"""The handlers of the etcd API, which route each call and end the long-lived calls that may not continue."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice
from typing import Any, Final

from google.protobuf.message import Message
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from paxos_twisted.apps.etcd.errors import COMPACTED, FUTURE_REVISION, PERMISSION_DENIED, Code, RpcError
from paxos_twisted.apps.etcd.operations import DeferredResult, EtcdOp, Failure, Range, RangeResult, SortTarget, Txn
from paxos_twisted.apps.etcd.permissions import list_permissions
from paxos_twisted.apps.etcd.state_machine import estimate_size
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.replica.integrity.state_access import Outlet
from paxos_twisted.server.clients.shared_budget import SharedBudget
from paxos_twisted.server.epoch.assemble import NodeComponents
from paxos_twisted.server.etcd import failures, pb
from paxos_twisted.server.etcd.authentication import CallAuthenticator
from paxos_twisted.server.etcd.calls import Call, Caller, StreamHandler
from paxos_twisted.server.etcd.conversion import ResponseFactory, parse_request
from paxos_twisted.server.etcd.freshness import FreshnessMonitor
from paxos_twisted.server.etcd.handlers.cluster_info import describe_status, list_alarms, list_members
from paxos_twisted.server.etcd.handlers.elections import ObserveStream, parse_election_request, send_election_result
from paxos_twisted.server.etcd.handlers.health import HealthStream, check_health
from paxos_twisted.server.etcd.handlers.keep_alive import KeepAliveStream
from paxos_twisted.server.etcd.handlers.locks import LOCK_MEMORY_BYTES_MAX, LockRequest
from paxos_twisted.server.etcd.handlers.watch_stream import WatchStream
from paxos_twisted.server.etcd.responses.paced_results import PacedResult
from paxos_twisted.server.etcd.responses.range_reader import RangeReader
from paxos_twisted.server.etcd.submission import SERIALIZABLE, Route, Submitter
from paxos_twisted.server.etcd.watches.native import NativeWatches

RECHECK_INTERVAL_S: Final = 1.0
"""Interval at which tokens are checked for expiry, and the retention of the history is updated."""

SWEEP_STEPS_PER_TICK: Final = 512
"""Number of calls that this periodic work visits per tick. With over 12,800 watch streams, the interval grows."""

PROGRESS_INTERVAL_S: Final = 5.0
"""Interval of the notifications for idle watchers with `progress_notify`. kubeadm configures etcd with this value."""

SHORT_RANGE_KEYS: Final = 32
"""Number of keys up to which a range is read at once."""

LONG_CALLS_MAX: Final = 16_384
"""Number of streams and lock requests at which a node rejects new streams. It bounds the duration of a recheck."""

_log = Logger()


@dataclass(slots=True)
class _Authorization:
    """The basis on which a stream or a lock request continues."""

    user_id: int
    granted: tuple[str, ...] | None
    """The user's permissions as of the last check."""
    list_required: Callable[[], Iterable[str]]


class EtcdApi:
    """The implementation of `Handlers` for one node."""

    def __init__(self, components: NodeComponents) -> None:
        self._components = components
        self._responses = ResponseFactory(components.config.shared.cluster, components.driver.node)
        self._submitter = Submitter(components.clients, components.driver.state)
        self._lock_budget = SharedBudget(LOCK_MEMORY_BYTES_MAX)
        self._long_call_budget = SharedBudget(LONG_CALLS_MAX)
        self._long_calls: dict[Call, _Authorization] = {}
        self._now = self._rechecked_at = self._progress_sent_at = 0.0  # Seconds since the start.
        self._last_tick_at = components.clients.connections.clock.seconds()
        self._freshness = FreshnessMonitor(components, self._submitter, self._responses)
        self._health_streams: set[HealthStream] = set()
        self._last_status: tuple[bool, Failure | None] = False, None
        self._attach_state()
        self.on_epoch_started(components)

    def _attach_state(self) -> None:
        clients = self._components.clients
        watches = clients.subscriptions
        assert isinstance(watches, NativeWatches)
        self._store = watches.store
        self._users = clients.users
        self._authenticator = CallAuthenticator(clients)
        settings = self._components.driver.state.settings
        self._watches = watches.hub
        self._history = self._watches.dispatcher.history
        self._history.get_capacity = lambda: settings.state_quota_bytes  # `on_tick` releases what is retained.
        self._sweep: Iterator[None] = iter(())

    # Node events

    def on_epoch_started(self, components: NodeComponents) -> None:
        """Follow the new driver. Streams continue, unless the node has replaced its state."""
        previous, self._components = self._components, components
        self._freshness.components = components
        self._submitter.on_epoch_started(components.clients, components.driver.state)
        if components.clients is not previous.clients:
            for call in list(self._long_calls):
                failures.fail_call(call, failures.STOPPED)
            self._attach_state()
            self._on_users_changed()
        components.driver.applied_hooks.append(lambda _slot, _commands: self._watches.push())
        components.clients.on_leader_elected = self._submitter.retry
        components.clients.on_users_changed = partial(
            components.driver.call_guarded, "subscription", self._on_users_changed
        )

    def _on_users_changed(self) -> None:
        self._recheck()
        self._authenticator.close_revoked_connections()

    def on_tick(self, components: NodeComponents) -> None:
        """Retry requests, keep watches prompt, and check that long-lived calls may continue."""
        clients = components.clients
        wall_time = clients.connections.clock.seconds()
        # The reactor's clock can be stepped, which must neither expire requests nor suspend the timers.
        now = self._now = self._now + min(max(wall_time - self._last_tick_at, 0), 25 * TICK_MS / 1000)
        self._last_tick_at = wall_time
        self._submitter.on_tick(now)
        self._watches.push()  # An installed snapshot does not run the applied hooks.
        if self._watches.dispatcher.is_needed:
            clients.request_sink.expedite_decisions()
        self._history.on_tick()
        freshness = self._freshness
        freshness.update(now)
        previous, self._last_status = self._last_status, (freshness.is_ready, freshness.outage)
        if previous != self._last_status:
            self._recheck()
        if not list(islice(self._sweep, SWEEP_STEPS_PER_TICK)) and now - self._rechecked_at >= RECHECK_INTERVAL_S:
            self._rechecked_at = now
            self._sweep = chain(self._recheck_in_steps(), self._watches.update_retention())
        if freshness.is_ready and now - self._progress_sent_at >= PROGRESS_INTERVAL_S:
            self._progress_sent_at = now
            self._watches.notify_progress()

    def _admit(self, call: Call) -> None:
        if not self._freshness.is_ready:
            self._freshness.update(self._now)  # A node that reports ready must not reject calls until its next tick.
            self._check_available(call)

    def _check_available(self, call: Call) -> None:
        outage = self._freshness.outage
        if outage is failures.NO_LEADER and call.metadata.get(b"hasleader") != b"true":
            return
        if outage is not None and call.method.name not in ("Status", "HealthCheck", "HealthWatch"):
            raise failures.make_error(outage)

    def _check_local_state(self, call: Call) -> None:
        """Make a call that is answered from this node's state wait if the node is catching up."""
        if not (self._freshness.may_answer_locally or call.is_synchronized):
            raise failures.make_tentative(failures.BEHIND)
        if not self._components.driver.access.permits(Outlet.READ):  # Freshness is only updated once per tick.
            raise failures.make_error(failures.STOPPED)

    def _check_permissions(self, user_id: int, required: Iterable[str]) -> None:
        if not self._users.has_permission(user_id, required):
            raise failures.make_tentative(PERMISSION_DENIED)

    # Calls

    def authenticate(self, call: Call) -> None:
        """Check a call's credentials before its request is read."""
        self._admit(call)  # A node that is not a member may lack the user.
        self._authenticator.identify(call)

    def synchronize(self, callback: Callable[[Failure | None], None]) -> None:
        """Call `callback` once this node's state is current, or cannot become so."""
        self._freshness.synchronize(callback)

    def handle_unary(self, call: Call, request: Message) -> None:
        """Start a unary call."""
        self._admit(call)
        user_id = 0 if call.method.is_public else self._authenticator.identify(call)
        if (parsed := parse_request(request)) is not None:
            self._execute(call, user_id, *parsed)
            return
        match request:
            case pb.AuthenticateRequest():
                token = self._authenticator.log_in(call, request.name, request.password)
                self._reply(call, pb.AuthenticateResponse(token=token))
            case pb.HealthCheckRequest():
                call.reply(check_health(request, self._freshness.is_ready))
            case pb.LockRequest() | pb.CampaignRequest():
                self._start_lock(call, user_id, request)
            case pb.LeaderRequest() | pb.ProclaimRequest() | pb.ResignRequest():
                self._submitter.submit(user_id, call.caller, *parse_election_request(request), self._on_election, call)
            case pb.StatusRequest():
                self._reply(call, describe_status(self._components, self._responses.header.raft_term))
            case pb.AlarmRequest() if request.action == pb.AlarmAction.GET:
                alarms = [alarm for alarm in list_alarms(self._components) if request.alarm in (0, alarm.alarm)]
                self._reply(call, pb.AlarmResponse(alarms=alarms))
            case pb.AlarmRequest() if request.action != pb.AlarmAction.DEACTIVATE:
                raise RpcError(Code.UNIMPLEMENTED, "alarms are read-only; NOSPACE ends when enough data is deleted")
            case pb.AlarmRequest() | pb.DefragmentRequest():  # Alarms end and space is freed automatically.
                self._reply(call, call.method.response())
            case pb.AuthStatusRequest():
                self._reply(call, pb.AuthStatusResponse(enabled=call.caller.principal is not None, authRevision=1))
            case pb.MemberListRequest():
                if request.linearizable and not call.is_synchronized:
                    raise failures.make_tentative(failures.BEHIND)
                self._reply(call, pb.MemberListResponse(members=list_members(self._components)))

    def _execute(self, call: Call, user_id: int, op: EtcdOp, route: Route) -> None:
        if route == SERIALIZABLE:
            self._check_local_state(call)
            self._check_permissions(user_id, list_permissions(op) if user_id else ())
        on_result: Callable[[Call, Any], None] = self._on_result
        if type(op) is Range and op.range_end:
            # The state machine only validates the request, checks permissions and fixes the revision.
            op, on_result = replace(op, revision=0, count_only=True), partial(self._read_range, op)
        elif isinstance(op, Txn):
            on_result = partial(self._on_result, txn=op)
        self._submitter.submit(user_id, call.caller, op, route, on_result, call)

    def open_stream(self, call: Call) -> StreamHandler:
        """Start a streaming call."""
        self._admit(call)
        name = call.method.name
        if name == "HealthWatch":
            self._health_streams.add(health := HealthStream(call, lambda: self._freshness.is_ready))
            call.on_close = partial(self._health_streams.remove, health)
            return health
        user_id = self._authenticator.identify(call)
        if not self._long_call_budget.allows(user_id or call.caller, 1):
            raise failures.make_error(failures.TOO_MANY_REQUESTS)
        if name == "LeaseKeepAlive":
            self._track(call, user_id, list_required=lambda: (), on_close=lambda: None)
            return KeepAliveStream(call, user_id, self._submitter, self._responses)
        driver = self._components.driver
        if not (driver.access.permits(Outlet.WATCH) and driver.state.incarnation):
            # A restored node advances its revision when it joins. An earlier watcher would not notice the lost writes.
            raise failures.make_error(failures.STOPPED)  # After `NO_LEADER`, the Go client would not retry.
        if name == "Observe" and not call.is_synchronized:  # Its first response is a linearizable read.
            raise failures.make_tentative(failures.BEHIND)
        stream_type = ObserveStream if name == "Observe" else WatchStream
        stream = stream_type(call, user_id, self._watches.resources, self._responses, self._check_local_state)
        self._watches.add_stream(stream)
        self._track(call, user_id, stream.list_permissions, partial(self._watches.close_stream, stream))
        return stream

    def on_disconnect(self, caller: Caller) -> None:
        """Forget a connection's login. Its submitted writes continue."""
        caller.context = None

    def describe_unimplemented(self, path: str) -> str:
        """Return the error message for an unsupported path."""
        return failures.describe_unimplemented(path)

    def _on_result(self, call: Call, result: Any, txn: Txn | None = None) -> None:
        if type(result) is Failure:
            failures.fail_call(call, result)
        elif call.is_closed:
            return
        elif call.has_room(estimate_size(result)):
            call.reply(self._responses.convert(call.method.response, result))
        else:
            PacedResult(self._history, txn).send(call, result, self._responses)

    def _on_election(self, call: Call, result: Any) -> None:
        send_election_result(self._history, self._responses, call, result)

    def _read_range(self, op: Range, call: Call, result: Any) -> None:
        if type(result) is not Failure:
            revision = op.revision if op.revision > 0 else result.revision
            if revision > result.revision:
                result = FUTURE_REVISION
            elif 0 < op.revision < self._store.compact_revision:
                result = COMPACTED
            else:
                position = self._history.find_position(revision + 1)
                result = self._read_short_range(op, position, result) or DeferredResult(result.revision, position, op)
        self._on_result(call, result)

    def _read_short_range(self, op: Range, position: int, counted: RangeResult) -> RangeResult | None:
        """Return the result of a range if it has few keys, so that it need not wait for large responses."""
        if not (op.count_only or counted.count <= SHORT_RANGE_KEYS or 0 < op.limit <= SHORT_RANGE_KEYS):
            return None
        if op.sort_target == SortTarget.VALUE:  # Even a few values can take long to compare.
            return None
        reader = RangeReader(self._history, op, position)
        batches = list(islice(reader.read(), 3))
        if len(batches) == 3 or reader.count is None:
            return None
        return RangeResult(counted.revision, tuple(chain(*batches)), reader.more, reader.count)

    def _reply(self, call: Call, response: Message) -> None:
        call.reply(self._responses.add_header(response, self._store.revision))

    def _start_lock(self, call: Call, user_id: int, request: pb.LockRequest | pb.CampaignRequest) -> None:
        lock = LockRequest(call, user_id, request, self._submitter, self._watches.dispatcher)
        self._check_permissions(user_id, lock.list_permissions())
        Deferred.fromCoroutine(self._lock(call, user_id, lock))  # The coroutine handles all exceptions.

    async def _lock(self, call: Call, user_id: int, lock: LockRequest) -> None:
        owner = user_id or call.caller
        if not self._lock_budget.allows(owner, lock.size):
            failures.fail_call(call, failures.TOO_MANY_REQUESTS)
            return
        self._track(call, user_id, lock.list_permissions, lock.wake)
        self._lock_budget.charge(owner, lock.size)
        try:
            await lock.run(self._responses)
        except Exception:
            _log.failure("lock request failed")
            failures.fail_call(call, failures.make_internal("lock request failed"))
        self._lock_budget.charge(owner, -lock.size)

    # Long-lived calls

    def _track(
        self, call: Call, user_id: int, list_required: Callable[[], Iterable[str]], on_close: Callable[[], None]
    ) -> None:
        def release() -> None:
            del self._long_calls[call]
            self._long_call_budget.charge(user_id or call.caller, -1)
            on_close()

        self._long_call_budget.charge(user_id or call.caller, 1)
        self._long_calls[call] = _Authorization(user_id, self._get_permissions(user_id), list_required)
        call.on_close = release

    def _get_permissions(self, user_id: int) -> tuple[str, ...] | None:
        user = self._users.table.get(user_id)
        return None if user is None else user.permissions

    def _recheck(self) -> None:
        """End the calls that would be rejected now. After a user change, this runs before any later write applies."""
        for _ in self._recheck_in_steps():
            pass

    def _recheck_in_steps(self) -> Iterator[None]:
        self._authenticator.invalidate()
        for call, authorization in self._long_calls.copy().items():
            yield
            if call.is_closed:
                continue
            try:
                self._check_available(call)
                self._reauthorize(call, authorization)
            except RpcError as error:
                # The stream must end now, or it would reveal the next write to a user who has lost access. But this
                # node may be lagging: it may have just applied a revocation that an administrator has since undone. A
                # denial would make the client give up for good. UNAVAILABLE makes it repeat the call, and a new call
                # can wait for current state before it is denied.
                suffix = "" if error.code is Code.UNAVAILABLE else "; repeat the call"
                call.finish(Code.UNAVAILABLE, error.message + suffix)
        for stream in list(self._health_streams):
            yield
            if stream in self._health_streams:
                stream.on_writable()

    def _reauthorize(self, call: Call, authorization: _Authorization) -> None:
        user_id = self._authenticator.identify(call, is_recheck=True)
        if user_id != authorization.user_id:  # The user was deleted and recreated.
            raise failures.make_error(failures.INVALID_TOKEN)
        if user_id and (granted := self._get_permissions(user_id)) != authorization.granted:
            authorization.granted = granted
            if not self._users.has_permission(user_id, authorization.list_required()):
                raise failures.make_error(PERMISSION_DENIED)
