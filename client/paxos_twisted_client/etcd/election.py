"""Leader election. A campaign is a lock whose key has a value, as in etcd's `concurrency.Election`."""

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted_client.core.incarnation import IncarnationTracker
from paxos_twisted_client.core.watch_feed import WatchCall
from paxos_twisted_client.etcd.coordination import Mutex, check_lock_options
from paxos_twisted_client.etcd.queue import Execute, find_first, read_queue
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
        leader, _ = await find_first(self._execute, self._name, self._read_leader)
        return None if leader is None else leader.value

    @runner_iterator
    async def observe(self) -> AsyncIterator[bytes | None]:
        """Follow the leader indefinitely. A leader that is replaced at once may be skipped.

        Yields:
            The result of `leader`, now and after each change.

        Raises:
            ClusterRecoveredError: The cluster was restored or recreated.
        """
        leader, revision = await find_first(self._execute, self._name, self._read_leader)
        incarnation = self._incarnations.latest
        while True:
            yield None if leader is None else leader.value
            previous = leader
            while leader == previous:
                key, range_end = self._queue if leader is None else (leader.key, b"")
                call = WatchCall(key, range_end, (revision + 1, 0), incarnation)
                with suppress(CompactedError):
                    await wait_for_changes(self.runner.perform, call)
                leader, revision = await find_first(self._read_through_outages, self._name, self._read_leader)

    async def _read_through_outages(self, query: ops.Range) -> Any:
        return (await execute_until_done(self.runner.perform, query)).result
