"""Which uncommitted instances are overdue, and what to do about each: ask for it, or recover it.
[rules 69, 72, 76]

Every uncommitted instance that was heard of, also as somebody's dependency or as a hole in a column, keeps others from
running. What some replica has executed is asked for there (see `catch_up`). What an owner that works is driving is left
to it for a while, then asked for, then recovered. What an owner that is suspected has left is recovered at once, as
others may wait for it: by the next replica first, the others a step apart, so that they seldom meet. (Those that have
met try again after a time that is drawn.)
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
"""Recoveries of one instance by different replicas begin this far apart, and the time of a round trip: so long it may
take until all have noticed that the owner is gone, and then until they hear of the first recovery. A second one would
only get in its way."""

LOOK_FURTHER = 8
"""In a column, at most this many times EPAXOS_LOOK_AT_MAX slots are looked over."""

PATIENCE_DOUBLED = 3
"""An unanswered question is repeated after the patience, then twice, four and eight times that."""

RECOVER_MAX = 64
"""Recoveries that one look begins."""


class Todo(NamedTuple):
    """What one look at the grid has found."""

    missed: list[InstanceId]
    """Others have executed these."""
    ask: dict[NodeId, Ranges]
    """Of their owners, who may have decided them."""
    recover: list[Instance]


class Watch:
    """Remembers since when what is overdue.

    Args:
        members: the node of each replica number.
        me: this replica's number.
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
        self._asked: dict[InstanceId, tuple[int, int]] = {}  # when it was asked for, and how often

    @property
    def is_urgent(self) -> bool:
        """A suspected replica has left something open. Others may wait for that: look at it now, not in a while."""
        if not self._suspected_ms:
            return False
        columns = zip(self.members, self.grid.columns, strict=True)
        return any(node in self._suspected_ms and column.executed < column.top for node, column in columns)

    def on_suspected(self, node: NodeId, now_ms: int) -> None:
        """What `node` has left open is to be recovered, from `now_ms` on."""
        self._suspected_ms[node] = now_ms

    def on_restored(self, node: NodeId) -> None:
        """It is heard again: what is open may only have been slow."""
        self._suspected_ms.pop(node, None)

    def on_trip(self, node: NodeId, trip_ms: int) -> None:
        """A heartbeat to `node` and its answer took so long."""
        self._trips_ms[node] = trip_ms

    def postpone(self, instance: InstanceId, until_ms: int) -> None:
        """Somebody else recovers it, or a recovery of ours has failed: leave it alone until then."""
        self._not_before[instance] = max(self._not_before.get(instance, 0), until_ms)

    def forget(self, instance: InstanceId) -> None:
        """It is committed."""
        self._not_before.pop(instance, None)
        self._asked.pop(instance, None)

    def look(self, now_ms: int, connected: frozenset[NodeId], is_driven: Callable[[InstanceId], bool]) -> Todo:
        """Look at what is not committed. `is_driven`: this replica proposes or recovers the instance already."""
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
            todo.recover.append(instance)  # begun before a restart: nobody drives it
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
        """How long this replica lets others try first: the connected ones between the owner and itself."""
        n = len(self.members)
        between = range(1, (self.me - owner) % n)
        rank = sum(self.members[(owner + step) % n] in connected for step in between)
        return rank * (STEP_MS + max((self._trips_ms.get(node, 0) for node in connected), default=0))
