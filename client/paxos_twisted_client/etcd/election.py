"""Leader election. A campaign is a lock whose key has a value, as in etcd's `concurrency.Election`."""

from collections.abc import AsyncIterator
from contextlib import suppress

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted_client.core.executor import WatchCall
from paxos_twisted_client.core.incarnation import IncarnationTracker
from paxos_twisted_client.etcd.coordination import Execute, Mutex, check_lock_options
from paxos_twisted_client.etcd.queue import check_contender, read_queue
from paxos_twisted_client.etcd.requests import execute_until_done, make_range, wait_for_changes
from paxos_twisted_client.exceptions import CompactedError
from paxos_twisted_client.runners import AnyRunner, runner_iterator, runner_method


class Election[Runner: AnyRunner]:
    """An election among any number of clients. Create one with `EtcdClient.election`."""

    def __init__(
        self,
        runner: Runner,
        name: str,
        execute: Execute,
        incarnations: IncarnationTracker,
        request_timeout_s: float,
    ) -> None:
        self.runner: Runner = runner
        self._name = name
        self._incarnations = incarnations
        self._execute = execute
        self._queue = make_range(name + "/")
        self._read_leader = read_queue(name, limit=1)
        self._request_timeout_s = request_timeout_s

    def campaign(self, value: bytes | str, *, ttl: int = 10, timeout: float | None = None) -> Mutex[Runner]:
        """Lead for the duration of a block. This works like `EtcdClient.lock`, and raises the same errors.

        Args:
            value: The value that observers see while this client leads, such as its address.
            ttl: The seconds after which a leader that has died is replaced.
            timeout: The maximum wait in seconds, or None for no limit.

        Returns:
            A context manager that waits to be elected, and resigns on exit.
        """
        options = check_lock_options(self._name, value, ttl, timeout, self._request_timeout_s)
        return Mutex(self.runner, options, self._execute)

    @runner_method
    async def leader(self) -> bytes | None:
        """Find the leader.

        Returns:
            The value of its campaign, or None if there is no candidate.
        """
        result: ops.RangeResult = await self._execute(self._read_leader)
        return self._get_leader(result)

    @runner_iterator
    async def observe(self) -> AsyncIterator[bytes | None]:
        """Follow the leader indefinitely. A leader that is replaced at once may be skipped.

        Yields:
            The result of `leader`, now and after each change.

        Raises:
            ClusterRecoveredError: The cluster was restored or recreated.
        """
        result = await self._execute(self._read_leader)
        previous = None
        incarnation = self._incarnations.latest
        while True:
            if (kvs := result.kvs) != previous:
                yield self._get_leader(result)
            key, range_end = (kvs[0].key, b"") if kvs else self._queue
            with suppress(CompactedError):
                await wait_for_changes(
                    self.runner.perform, WatchCall(key, range_end, (result.revision + 1, 0), incarnation)
                )
            result = (await execute_until_done(self.runner.perform, self._read_leader)).result
            previous = kvs

    def _get_leader(self, result: ops.RangeResult) -> bytes | None:
        if not result.kvs:
            return None
        check_contender(self._name, result.kvs[0])
        return result.kvs[0].value
