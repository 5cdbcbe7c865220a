"""The Lock service, which grants each lock in request order.

A request puts the key NAME/LEASE under its lease. The key with the lowest create revision holds the lock, and every
other request waits for its predecessor to be deleted. `etcdctl lock` and Go's `concurrency.Mutex` use the same keys.

A request that ends without the lock deletes its key. As in etcd, requests with the same name and lease share one key,
so that a client keeps its place when it retries on another node. Unlike in etcd, a canceled request never releases a
lock that another request has returned:

- Every request writes the key, and deletes it only if no later request has written it.
- A request that did not create the key deletes it only while an older key exists.

If the node stops, the keys of its waiting requests remain until they are unlocked or their leases end.
"""

from typing import Any, Final

from twisted.internet.defer import Deferred

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted.apps.etcd.errors import PERMISSION_DENIED, TOO_MANY_SCANNED, RequestError
from paxos_twisted.apps.etcd.locks import make_lock_key
from paxos_twisted.apps.etcd.permissions import list_lock_permissions
from paxos_twisted.common.limits import CLIENT_MEMORY_BYTES_MAX
from paxos_twisted.server.etcd import failures, pb
from paxos_twisted.server.etcd.calls import Call
from paxos_twisted.server.etcd.conversion import ResponseFactory, generate_lease_id
from paxos_twisted.server.etcd.submission import LINEARIZABLE, LOGGED, Route, Submitter
from paxos_twisted.server.etcd.watches.hub import ChangeDispatcher

DEFAULT_TTL_S: Final = 60
"""TTL of the lease that is granted for a request without one, as in etcd."""

LOCK_MEMORY_BYTES_MAX: Final = CLIENT_MEMORY_BYTES_MAX // 4
"""Maximum memory for the lock requests of a node. One user can have half of it, or about 4,000 requests."""


class LockRequest:
    """One `Lock` or `Campaign` call, which outlives a cancellation until its key has been deleted."""

    def __init__(
        self,
        call: Call,
        user_id: int,
        request: pb.LockRequest | pb.CampaignRequest,
        submitter: Submitter,
        dispatcher: ChangeDispatcher,
    ) -> None:
        self._name = request.name
        self._value = getattr(request, "value", b"")
        self.size: int = 4096 + 8 * len(request.name) + 2 * len(self._value)
        """Approximate memory usage in bytes."""
        self._call = call
        self._user_id = user_id
        self._submitter = submitter
        self._dispatcher = dispatcher
        self._needs_lease = not request.lease
        self._lease = request.lease or generate_lease_id()
        self._key = make_lock_key(request.name, self._lease)
        self._queue: tuple[bytes, bytes] = request.name + b"/", request.name + b"0"
        self._wakeup: Deferred[None] | None = None

    def list_permissions(self) -> tuple[str, ...]:
        """Return the permissions that the request requires."""
        return list_lock_permissions(self._name, self._lease)

    def wake(self) -> None:
        """Reevaluate the wait, because a key has changed or the call has ended."""
        wakeup, self._wakeup = self._wakeup, None
        if wakeup is not None:
            wakeup.callback(None)

    async def run(self, responses: ResponseFactory) -> None:
        """Acquire the lock and reply, or fail the call and leave the queue."""
        try:
            if self._needs_lease:
                await self._execute(ops.LeaseGrant(self._lease, DEFAULT_TTL_S))
            written = (await self._execute(ops.Put(self._key, self._value, self._lease))).revision
            own = self._dispatcher.store.get(self._key)  # This node has applied the put.
            if own is None or own.create_revision > written:
                failures.fail_call(self._call, failures.LOCK_KEY_LOST)
                return
            revision = None
            try:
                revision = await self._wait_for_turn(own)
            finally:
                if revision is None:
                    await self._leave_queue(own.create_revision, written)
            if revision is not None:
                leader = pb.LeaderKey(name=self._name, key=self._key, rev=own.create_revision, lease=self._lease)
                is_lock = self._call.method.name == "Lock"
                response = pb.LockResponse(key=self._key) if is_lock else pb.CampaignResponse(leader=leader)
                self._call.reply(responses.add_header(response, revision))
        except RequestError as error:
            failures.fail_call(self._call, error.failure)

    async def _wait_for_turn(self, own: ops.KeyValue) -> int | None:
        """Return a revision at which the request holds the lock, or None if the call has ended."""
        is_queued = ops.Compare(self._key, target=ops.CompareTarget.CREATE, number=own.create_revision)
        find_predecessor = ops.Range(
            *self._queue,
            limit=1,
            sort_order=ops.SortOrder.DESCEND,
            sort_target=ops.SortTarget.CREATE,
            keys_only=True,
            max_create_revision=own.create_revision - 1,
        )
        while not self._call.is_closed:
            # The read is linearizable, because a lagging replica could grant a lock whose lease has expired.
            result: ops.TxnResult = await self._execute(ops.ReadTxn((is_queued,), (find_predecessor,)), LINEARIZABLE)
            if not result.succeeded:
                raise RequestError(failures.LOCK_KEY_LOST)
            (older,) = result.responses
            if not isinstance(older, ops.RangeResult):
                raise RequestError(TOO_MANY_SCANNED)
            if not older.kvs:
                return None if self._call.is_closed else result.revision
            await self._wait_for_deletion(own, older.kvs[0])
        return None

    async def _wait_for_deletion(self, *kvs: ops.KeyValue) -> None:
        """Wait until one of the keys is deleted or the call ends."""
        for kv in kvs:
            self._dispatcher.add_listener(kv.key, self.wake)
        while not self._call.is_closed and all(map(self._exists, kvs)):
            self._wakeup = Deferred()
            await self._wakeup
        for kv in kvs:
            self._dispatcher.remove_listener(kv.key, self.wake)

    def _exists(self, kv: ops.KeyValue) -> bool:
        current = self._dispatcher.store.get(kv.key)
        return current is not None and current.create_revision == kv.create_revision

    async def _leave_queue(self, created: int, written: int) -> None:
        is_unchanged = ops.Compare(self._key, target=ops.CompareTarget.MOD, number=written)
        delete = (ops.DeleteRange(self._key),)
        if created == written:
            txn = ops.Txn((is_unchanged,), delete)
        else:
            is_oldest = ops.Compare(*self._queue, ops.CompareTarget.CREATE, ops.CompareResult.GREATER, created - 1)
            txn = ops.Txn((is_unchanged,), (ops.Nested(0),), nested=(ops.NestedTxn((is_oldest,), failure=delete),))
        if await self._submit(self._user_id, txn, LOGGED) == PERMISSION_DENIED:
            await self._submit(0, txn, LOGGED)  # A user who has lost access must not block the queue.

    async def _execute(self, op: ops.EtcdOp, route: Route = LOGGED) -> Any:
        result = await self._submit(self._user_id, op, route)
        if type(result) is ops.Failure:
            raise RequestError(result)
        return result

    def _submit(self, user_id: int, op: ops.EtcdOp, route: Route) -> Deferred[Any]:
        """Submit an operation without a timeout, because a put with an unknown outcome could not be undone."""
        result: Deferred[Any] = Deferred()
        self._submitter.submit(user_id, self._call.caller, op, route, Deferred.callback, result, is_persistent=True)
        return result
