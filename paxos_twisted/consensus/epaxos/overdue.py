"""Detection of overdue instances, and the choice between fetching and recovering them.

Any uncommitted instance can block execution, even one known only as a dependency or a gap. [rules 69, 72, 76]

* If a peer has executed the instance, it is fetched from that peer. See `catch_up`.
* If its command leader is healthy, the replica waits, then fetches it, and finally recovers it.
* If its command leader is suspected, the next replica recovers it immediately. The other replicas follow at staggered
  times to avoid dueling recoveries, and back off randomly if they collide.
"""

from collections.abc import Callable
from typing import NamedTuple

from paxos_twisted.common.limits import EPAXOS_LOOK_AT_MAX
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.catch_up import CatchUp, Ranges, add_to
from paxos_twisted.consensus.epaxos.gossip import Gossip
from paxos_twisted.consensus.epaxos.instance import Grid, Instance, InstanceId
from paxos_twisted.consensus.epaxos.messages import COMMITTED
from paxos_twisted.consensus.epaxos.settings import Settings

STEP_MS = 40
"""Delay between successive replicas' recoveries of an instance, in addition to one round trip.

It gives each replica time to detect the failure and learn of an earlier recovery before it starts a competing one.
"""

LOOK_FURTHER = 8
"""Maximum slots scanned per log, as a multiple of `EPAXOS_OVERDUE_SCAN_MAX`."""

PATIENCE_DOUBLED = 3
"""Maximum number of times that the fetch timeout doubles."""

RECOVER_MAX = 64
"""Maximum number of recoveries that one scan starts."""


class Todo(NamedTuple):
    """The actions that result from one scan of the instance space."""

    missed: list[InstanceId]
    """Instances that a peer has already executed."""
    ask: dict[NodeId, Ranges]
    """Instances to request from their command leaders, which may have committed them."""
    recover: list[Instance]


class Watch:
    """Timers that determine when uncommitted instances are fetched or recovered.

    Args:
        instances: The instance space.
        gossip: The peers' execution progress.
        members: Node IDs by replica index.
        replica_index: This replica's index.
        settings: The engine settings.
    """

    def __init__(self, grid: Grid, gossip: Gossip, members: tuple[NodeId, ...], me: int, settings: Settings) -> None:
        self.grid = grid
        self.gossip = gossip
        self.members = members
        self.me = me
        self.settings = settings
        self.catch_up = CatchUp(gossip, settings.catch_up_ms, settings.limits.catch_up_bytes)
        self._not_before: dict[InstanceId, int] = {}
        self._suspected_ms: dict[NodeId, int] = {}
        self._trips_ms: dict[NodeId, int] = {}
        self._asked: dict[InstanceId, tuple[int, int]] = {}  # Pairs of (last request time, attempts).

    @property
    def is_urgent(self) -> bool:
        """Whether a suspected replica has unexecuted instances, which calls for an immediate scan."""
        if not self._suspected_ms:
            return False
        columns = zip(self.members, self.grid.columns, strict=True)
        return any(node in self._suspected_ms and column.executed < column.top for node, column in columns)

    def on_suspected(self, node: NodeId, now_ms: int) -> None:
        """Make the uncommitted instances of `node` eligible for recovery from `now_ms` onward."""
        self._suspected_ms[node] = now_ms

    def on_restored(self, node: NodeId) -> None:
        """Apply the normal timeouts to the instances of `node` again."""
        self._suspected_ms.pop(node, None)

    def on_trip(self, node: NodeId, trip_ms: int) -> None:
        """Record the latest heartbeat round-trip time to `node`."""
        self._trips_ms[node] = trip_ms

    def postpone(self, instance: InstanceId, until_ms: int) -> None:
        """Delay recovery of an instance until `until_ms`, after a failed or competing attempt."""
        self._not_before[instance] = max(self._not_before.get(instance, 0), until_ms)

    def forget(self, instance: InstanceId) -> None:
        """Remove the timers of a committed instance."""
        self._not_before.pop(instance, None)
        self._asked.pop(instance, None)

    def look(self, now_ms: int, connected: frozenset[NodeId], is_driven: Callable[[InstanceId], bool]) -> Todo:
        """Plan repairs for uncommitted instances, skipping those that this replica is proposing or recovering."""
        todo = Todo([], {}, [])
        for replica, column in enumerate(self.grid.columns):
            looked_at = 0
            stop = min(column.top + 1, column.executed + 1 + LOOK_FURTHER * EPAXOS_LOOK_AT_MAX)
            for slot in range(column.executed + 1, stop):
                instance = column.cells.get(slot)
                if slot in column.above or (instance is not None and instance.status >= COMMITTED):
                    continue
                looked_at += 1
                if looked_at > EPAXOS_LOOK_AT_MAX or len(todo.recover) >= RECOVER_MAX:
                    break
                if instance is None:
                    instance = self.grid.at(replica, slot, now_ms)
                if not is_driven(instance.id):
                    self._judge(instance, now_ms, connected, todo)
        return todo

    def _judge(self, instance: Instance, now_ms: int, connected: frozenset[NodeId], todo: Todo) -> None:
        replica, slot = instance.id
        age = now_ms - instance.known_ms
        knowing = self.gossip.who_has(replica, slot, connected)
        if knowing is not None and (age >= self.settings.catch_up_ms or self.catch_up.is_going):
            todo.missed.append(instance.id)
            return
        owner = self.members[replica]
        if now_ms < self._not_before.get(instance.id, 0):
            return
        if replica == self.me:
            todo.recover.append(instance)  # The proposal was preempted or lost in a restart.
        elif owner in self._suspected_ms:
            due = max(instance.known_ms, self._suspected_ms[owner]) + self._turn_ms(replica, connected)
            if now_ms >= due:
                todo.recover.append(instance)
        elif age >= 2 * self.settings.recover_ms + self._turn_ms(replica, connected):
            todo.recover.append(instance)
        elif age >= self.settings.recover_ms:
            self._ask(owner, instance, now_ms, self.settings.recover_ms // 2, todo)

    def _ask(self, node: NodeId, instance: Instance, now_ms: int, patience_ms: int, todo: Todo) -> None:
        asked_ms, times = self._asked.get(instance.id, (0, 0))
        if times and now_ms - asked_ms < patience_ms << min(times - 1, PATIENCE_DOUBLED):
            return
        if add_to(todo.ask.setdefault(node, []), instance.id):
            self._asked[instance.id] = (now_ms, times + 1)

    def _turn_ms(self, owner: int, connected: frozenset[NodeId]) -> int:
        """Return this replica's recovery delay: one step per connected replica between it and the command leader."""
        n = len(self.members)
        between = range(1, (self.me - owner) % n)
        rank = sum(self.members[(owner + step) % n] in connected for step in between)
        return rank * (STEP_MS + max((self._trips_ms.get(node, 0) for node in connected), default=0))
