"""Production of large responses at the pace of their readers, within a node-wide memory budget.

A large response is built one part at a time, and only while little earlier output is unsent. Responses therefore wait
for each other instead of exceeding the node's memory limit. A client is disconnected only if it reads less than
`PROGRESS_BYTES` in `STALL_TICKS` while responses are waiting for memory.
"""

import time
from collections import OrderedDict
from dataclasses import dataclass
from typing import Final, Protocol

from twisted.internet.interfaces import IReactorTime

from paxos_twisted.common.limits import CLIENT_MEMORY_BYTES_MAX
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.server.clients.shared_budget import SharedBudget
from paxos_twisted.server.etcd.transports.connection import EtcdConnection

OUTPUT_BYTES_MAX: Final = CLIENT_MEMORY_BYTES_MAX // 4
CONNECTION_OUTPUT_BYTES_MAX: Final = OUTPUT_BYTES_MAX // 8
"""Unsent output of the node and of one connection at which large responses wait."""

SORT_BYTES_MAX: Final = CLIENT_MEMORY_BYTES_MAX // 4
"""Memory for sorted ranges. A range that needs more than half of it is sorted alone."""

TURN_BUDGET_S: Final = 0.001
"""Time after which large responses yield to the reactor. Another client's request takes several turns."""

PROGRESS_BYTES: Final = 64 * 1024
STALL_TICKS: Final = 10_000 // TICK_MS
CHECK_TICKS: Final = 100 // TICK_MS


class PacedCall(Protocol):
    """A call that is sending a large response."""

    connection: EtcdConnection

    def send_step(self) -> bool:
        """Do a bounded amount of work, and return whether the next step can follow without the client reading."""


@dataclass(slots=True)
class _Account:
    owner: object
    size: int
    progress_tick: int
    progress_bytes: int = 0


class OutputPacer:
    """Round-robin scheduler of paced calls, first by connection and then by call."""

    def __init__(self, clock: IReactorTime) -> None:
        self.tick_count = 0
        self._clock = clock
        self._output_budget = SharedBudget(OUTPUT_BYTES_MAX)
        self._accounts: dict[EtcdConnection, _Account] = {}
        self._queues: OrderedDict[EtcdConnection, OrderedDict[PacedCall, None]] = OrderedDict()
        self._sort_budget = SharedBudget(SORT_BYTES_MAX)
        self._waiting_sorts: dict[PacedCall, int] = {}
        self._running_sorts: dict[PacedCall, tuple[object, int]] = {}
        self._is_scheduled = False

    def allows(self, connection: EtcdConnection) -> bool:
        """Return whether more output may be produced for a connection."""
        account = self._accounts.get(connection)
        is_full = account is not None and account.size >= CONNECTION_OUTPUT_BYTES_MAX
        return not is_full and self._output_budget.allows(_get_owner(connection), 0)

    def charge(self, connection: EtcdConnection) -> None:
        """Count a connection's unsent output against the budget until it has been sent."""
        if connection not in self._accounts:
            self._accounts[connection] = _Account(_get_owner(connection), 0, self.tick_count)
        self.update(connection)

    def update(self, connection: EtcdConnection) -> None:
        """Measure a connection's unsent output again."""
        if (account := self._accounts.get(connection)) is None:
            return
        growth = connection.unsent_bytes - account.size
        account.size += growth
        self._output_budget.charge(account.owner, growth)
        if not account.size:
            del self._accounts[connection]
        if growth < 0:
            account.progress_bytes -= growth
            if account.progress_bytes >= PROGRESS_BYTES:
                account.progress_tick = self.tick_count
                account.progress_bytes = 0
            self._run_soon()

    def schedule(self, call: PacedCall, sort_bytes: int = 0) -> None:
        """Run a call's steps, after reserving `sort_bytes` of memory for it."""
        if sort_bytes:
            owner, sort_bytes = _get_owner(call.connection), min(sort_bytes, SORT_BYTES_MAX // 2)
            if not self._sort_budget.allows(owner, sort_bytes):
                self._waiting_sorts[call] = sort_bytes
                return
            self._sort_budget.charge(owner, sort_bytes)
            self._running_sorts[call] = owner, sort_bytes
        self._queues.setdefault(call.connection, OrderedDict())[call] = None
        self._run_soon()

    def remove(self, call: PacedCall) -> None:
        """Forget a call whose response has ended."""
        self._dequeue(call)
        self._waiting_sorts.pop(call, None)
        if call in self._running_sorts:
            owner, size = self._running_sorts.pop(call)
            self._sort_budget.charge(owner, -size)

    def on_tick(self) -> None:
        """Start waiting sorts, and disconnect the clients that hold up other responses."""
        self.tick_count += 1
        if self.tick_count % CHECK_TICKS:
            return
        for call in list(self._waiting_sorts):
            self.schedule(call, self._waiting_sorts.pop(call))
        for connection in list(self._accounts):
            self.update(connection)
        is_short = self._waiting_sorts or not all(self._output_budget.allows(_get_owner(c), 0) for c in self._queues)
        for connection, account in list(self._accounts.items()):
            is_in_the_way = is_short or (connection in self._queues and not self.allows(connection))
            if is_in_the_way and self.tick_count - account.progress_tick >= STALL_TICKS:
                connection.evict("it has stopped reading, and other responses are waiting for memory")

    def _dequeue(self, call: PacedCall) -> None:
        if (queue := self._queues.get(call.connection)) is not None:
            queue.pop(call, None)
            if not queue:
                del self._queues[call.connection]

    def _run_soon(self) -> None:
        if self._queues and not self._is_scheduled:
            self._is_scheduled = True
            self._clock.callLater(0, self._run)

    def _run(self) -> None:
        self._is_scheduled = False
        queues = self._queues
        skipped = 0
        deadline = time.perf_counter() + TURN_BUDGET_S
        while skipped < len(queues):
            queues.move_to_end(connection := next(iter(queues)))
            if not self.allows(connection):
                skipped += 1
                continue
            skipped = 0
            self._dequeue(call := next(iter(queues[connection])))
            if call.send_step():
                self.schedule(call)
            if time.perf_counter() >= deadline:
                self._run_soon()
                return


def _get_owner(connection: EtcdConnection) -> object:
    return connection.user_id or connection
