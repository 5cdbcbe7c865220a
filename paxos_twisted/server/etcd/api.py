"""The handlers of the etcd API, which route each call and end the long-lived calls that may not continue."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from paxos_twisted.apps.etcd.errors import PERMISSION_DENIED
from paxos_twisted.apps.etcd.operations import Failure, LeaseTimeToLive
from paxos_twisted.apps.etcd.state_machine import Etcd
from paxos_twisted.common.types import NO_NODE
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.server.assemble import NodeComponents
from paxos_twisted.server.etcd import failures
from paxos_twisted.server.etcd.authentication import CallAuthenticator
from paxos_twisted.server.etcd.calls import Call, Caller, Code, RpcError, StreamHandler
from paxos_twisted.server.etcd.cluster_info import describe_status, list_alarms, list_members
from paxos_twisted.server.etcd.conversion import PARSERS, ResponseFactory
from paxos_twisted.server.etcd.keep_alive import KeepAliveStream
from paxos_twisted.server.etcd.locks import LOCK_MEMORY_BYTES_MAX, LockRequest
from paxos_twisted.server.etcd.schema import Message, pb
from paxos_twisted.server.etcd.submission import LINEARIZABLE, SharedBudget, Submitter
from paxos_twisted.server.etcd.watches import WatchHub

NO_LEADER_TIMEOUT_S: Final = 3.0
"""Time without a leader after which calls with `hasleader` metadata fail."""

RECHECK_INTERVAL_S: Final = 1.0
"""Interval at which tokens are checked for expiry."""

PROGRESS_INTERVAL_S: Final = 5.0
"""Interval of the notifications for idle watchers with `progress_notify`. kubeadm configures etcd with this value."""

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
        self._now = self._leader_seen_at = self._rechecked_at = self._progress_sent_at = 0.0  # Seconds since the start.
        self._last_tick_at = components.clients.connections.clock.seconds()
        self._outage: Failure | None = None
        self._attach_state()
        self.on_epoch_started(components)

    def _attach_state(self) -> None:
        clients = self._components.clients
        assert isinstance(clients.application, Etcd)
        self._store = clients.application.store
        self._users = clients.users
        self._authenticator = CallAuthenticator(clients)
        self._watches = WatchHub(self._store, self._users, self._responses, clients.connections.clock)

    # Node events

    def on_epoch_started(self, components: NodeComponents) -> None:
        """Follow the new driver. Streams continue, unless the node has replaced its state."""
        previous, self._components = self._components, components
        self._submitter.on_epoch_started(components.clients, components.driver.state)
        if components.clients is not previous.clients:
            for call in list(self._long_calls):
                failures.fail_call(call, failures.STOPPED)
            self._attach_state()
        components.driver.applied_hooks.append(lambda _slot, _commands: self._watches.push())
        components.clients.on_leader_elected = self._submitter.retry
        components.clients.on_users_changed = partial(components.driver.call_guarded, "subscription", self._recheck)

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
        previous, self._outage = self._outage, self._detect_outage()
        if self._outage is not previous or now - self._rechecked_at >= RECHECK_INTERVAL_S:
            self._rechecked_at = now
            self._recheck()
        if now - self._progress_sent_at >= PROGRESS_INTERVAL_S:
            self._progress_sent_at = now
            self._watches.notify_progress()

    def _detect_outage(self) -> Failure | None:
        """Return `STOPPED` if this node serves no calls, or `NO_LEADER` if it serves none that require a leader."""
        availability = self._components.clients.availability
        if self._components.driver.leader != NO_NODE:
            self._leader_seen_at = self._now
        if availability.cluster_conflict or (self._leader_seen_at != self._now and availability.is_removed()):
            return failures.STOPPED
        if self._now - self._leader_seen_at < NO_LEADER_TIMEOUT_S:
            return None
        return failures.NO_LEADER if self._components.driver.join_guard.is_participating else failures.STOPPED

    def _check_available(self, call: Call) -> None:
        if self._outage is not None and self._components.driver.leader != NO_NODE:
            self._outage = self._detect_outage()  # A node that reports ready must not reject calls until its next tick.
        if self._outage is failures.NO_LEADER and call.metadata.get(b"hasleader") != b"true":
            return
        if self._outage is not None and call.method.name != "Status":
            raise failures.make_error(self._outage)

    # Calls

    def authenticate(self, call: Call) -> None:
        """Check a call's credentials before its request is read."""
        self._check_available(call)  # A node that is not a member may lack the user.
        self._authenticator.identify(call)

    def handle_unary(self, call: Call, request: Message) -> None:
        """Start a unary call."""
        if self._outage is not None:
            self._check_available(call)
        name = call.method.name
        if name == "Authenticate":
            self._reply(call, token=self._authenticator.log_in(call.caller, request.name, request.password))
            return
        user_id = self._authenticator.identify(call)
        if (parse := PARSERS.get(name)) is not None:
            op, route = parse(request)
            self._submitter.submit(user_id, call.caller, op, route, self._on_result, call)
        elif name == "Lock":
            Deferred.fromCoroutine(self._lock(call, user_id, request))  # The coroutine handles all exceptions.
        elif name == "Status":
            self._reply(call, **describe_status(self._components))
        elif name == "Alarm":
            if request.action != pb.AlarmAction.GET:
                raise RpcError(Code.UNIMPLEMENTED, "alarms are read-only; NOSPACE ends when enough data is deleted")
            alarms = list_alarms(self._components)
            self._reply(call, alarms=[alarm for alarm in alarms if request.alarm in (pb.AlarmType.NONE, alarm.alarm)])
        elif request.linearizable:  # `MemberList` waits for a read that requires no permission.
            self._submitter.submit(user_id, call.caller, LeaseTimeToLive(0), LINEARIZABLE, self._list_members, call)
        else:
            self._list_members(call, None)

    def open_stream(self, call: Call) -> StreamHandler:
        """Start a `Watch` or `LeaseKeepAlive` call."""
        self._check_available(call)
        user_id = self._authenticator.identify(call)
        if not self._long_call_budget.allows(user_id or call.caller, 1):
            raise failures.make_error(failures.TOO_MANY_REQUESTS)
        if call.method.name == "LeaseKeepAlive":
            self._track(call, user_id, list_required=lambda: (), on_close=lambda: None)
            return KeepAliveStream(call, user_id, self._submitter, self._responses)
        if self._components.driver.is_replaying or not self._components.driver.state.incarnation:
            # A restored node advances its revision when it joins. An earlier watcher would not notice the lost writes.
            raise failures.make_error(failures.STOPPED)  # After `NO_LEADER`, the Go client would not retry.
        stream = self._watches.open_stream(call, user_id)
        self._track(call, user_id, stream.list_permissions, partial(self._watches.close_stream, stream))
        return stream

    def on_disconnect(self, caller: Caller) -> None:
        """Forget a connection's login. Its submitted writes continue."""
        caller.context = None

    def describe_unimplemented(self, path: str) -> str:
        """Return the error message for an unsupported path."""
        return failures.describe_unimplemented(path)

    def _on_result(self, call: Call, result: Any) -> None:
        if type(result) is Failure:
            failures.fail_call(call, result)
        elif not call.is_closed:
            call.reply(self._responses.convert(call.method.response, result))

    def _reply(self, call: Call, **fields: Any) -> None:
        call.reply(self._responses.create(call.method.response, self._store.revision, **fields))

    def _list_members(self, call: Call, read_result: object) -> None:
        if isinstance(read_result, Failure):
            failures.fail_call(call, read_result)
        else:
            self._reply(call, members=list_members(self._components))

    async def _lock(self, call: Call, user_id: int, request: Message) -> None:
        lock = LockRequest(call, user_id, request, self._submitter, self._watches.dispatcher)
        owner = user_id or call.caller
        if not self._users.has_permission(user_id, lock.list_permissions()):
            failures.fail_call(call, PERMISSION_DENIED)
            return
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
        self._authenticator.invalidate()
        for call, authorization in list(self._long_calls.items()):
            try:
                self._check_available(call)
                self._reauthorize(call, authorization)
            except RpcError as error:
                call.finish(error.code, error.message)

    def _reauthorize(self, call: Call, authorization: _Authorization) -> None:
        user_id = self._authenticator.identify(call, is_recheck=True)
        if user_id != authorization.user_id:  # The user was deleted and recreated.
            raise failures.make_error(failures.INVALID_TOKEN)
        if user_id and (granted := self._get_permissions(user_id)) != authorization.granted:
            authorization.granted = granted
            if not self._users.has_permission(user_id, authorization.list_required()):
                raise failures.make_error(PERMISSION_DENIED)
