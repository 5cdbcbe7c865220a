"""Execution order: the strongly connected components of the dependency graph, dependencies first.

Within a component, instances are ordered by `(seq, replica, slot)`, because `seq` alone has ties. The search is
iterative, because dependency chains can exceed Python's recursion limit. It is also incremental: a blocked instance is
revisited only when the instance that blocks it commits. [EP 4.3.2; rules 72, 73]
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.epaxos.instance import Grid, Instance, InstanceId
from paxos_twisted.consensus.epaxos.messages import COMMITTED, EXECUTED


class Executor:
    """Incremental scheduler that orders committed instances for execution."""

    def __init__(self, grid: Grid) -> None:
        self.grid = grid
        self.waiting: dict[InstanceId, list[Instance]] = {}
        """For each uncommitted instance, the committed instances that it blocks, directly or transitively."""
        self.since: dict[InstanceId, int] = {}
        """The engine time at which each uncommitted instance began to block execution."""
        self.committed_waiting = 0
        """The number of committed instances that are not yet executed."""
        self.sizes: list[int] = []
        """Sizes of the components executed since the caller last cleared this list."""
        self._ready: list[Instance] = []

    def on_committed(self, instance: Instance) -> None:
        """Schedule a newly committed instance and the instances that it was blocking."""
        self.committed_waiting += 1
        self._ready.append(instance)
        self._wake(instance.id)

    def _wake(self, blocker: InstanceId) -> None:
        self.since.pop(blocker, None)
        for waiter in self.waiting.pop(blocker, ()):
            waiter.blocked_on = None
            if waiter.status == COMMITTED:
                self._ready.append(waiter)

    def forget_all(self) -> None:
        """Reschedule all committed instances after a snapshot is installed."""
        for blocker in list(self.waiting):
            self._wake(blocker)
        self.since.clear()
        self._ready = [instance for instance in self.grid if instance.status == COMMITTED]
        self.committed_waiting = len(self._ready)

    def run(self, now_ms: int) -> list[Instance]:
        """Mark all executable instances as executed and return them in order."""
        done: list[Instance] = []
        ready, self._ready = self._ready, []
        # Sort so that replicas order independent instances alike whenever they see them together. [rule 73]
        ready.sort(key=_order)
        for root in ready:
            if root.status == COMMITTED and root.blocked_on is None:
                self._explore(root, done, now_ms)
        return done

    def _explore(self, root: Instance, done: list[Instance], now_ms: int) -> None:
        """Run Tarjan's algorithm from `root`, executing each component as soon as it is complete.

        The search stops at an uncommitted instance, which blocks everything that is still on the stack.
        """
        index: dict[InstanceId, int] = {root.id: 0}
        low: dict[InstanceId, int] = {root.id: 0}
        stack: list[Instance] = [root]
        on_stack: set[InstanceId] = {root.id}
        path: list[tuple[Instance, Iterator[InstanceId]]] = [(root, self._open_deps(root))]
        while path:
            instance, deps = path[-1]
            here = instance.id
            for there in deps:
                if there in index:
                    if there in on_stack:
                        low[here] = min(low[here], index[there])
                    continue
                if self.grid.is_executed(*there):
                    continue
                other = self.grid.get(*there)
                if other is None or other.status < COMMITTED or other.blocked_on is not None:
                    blocker = there if other is None or other.blocked_on is None else other.blocked_on
                    self._block(stack, blocker, now_ms)
                    return
                index[there] = low[there] = len(index)
                stack.append(other)
                on_stack.add(there)
                path.append((other, self._open_deps(other)))
                break
            else:
                path.pop()
                if path:
                    above = path[-1][0].id
                    low[above] = min(low[above], low[here])
                if low[here] == index[here]:
                    self._run_component(_pop_component(stack, on_stack, instance), done)

    def _open_deps(self, instance: Instance) -> Iterator[InstanceId]:
        """Yield an instance's unexecuted dependencies, lowest slots first, since they are the likeliest blockers."""
        for replica, last in enumerate(instance.deps):
            column = self.grid.columns[replica]
            slot = column.executed + 1
            while slot <= last:
                if slot not in column.above and (slot != instance.slot or replica != instance.replica):
                    yield replica, slot
                slot = max(slot, column.executed) + 1

    def _block(self, stack: list[Instance], blocker: InstanceId, now_ms: int) -> None:
        waiters = self.waiting.setdefault(blocker, [])
        self.since.setdefault(blocker, now_ms)
        for instance in stack:
            instance.blocked_on = blocker
            waiters.append(instance)

    def _run_component(self, component: list[Instance], done: list[Instance]) -> None:
        if len(component) > 1:
            component.sort(key=_order)
        self.sizes.append(len(component))
        self.committed_waiting -= len(component)
        for instance in component:
            instance.status = EXECUTED
            self.grid.columns[instance.replica].mark_executed(instance.slot)
            done.append(instance)


def _pop_component(stack: list[Instance], on_stack: set[InstanceId], root: Instance) -> list[Instance]:
    component: list[Instance] = []
    while True:
        instance = stack.pop()
        on_stack.discard(instance.id)
        component.append(instance)
        if instance is root:
            return component


def _order(instance: Instance) -> tuple[int, int, Slot]:
    return instance.seq, instance.replica, instance.slot


# Stateless version of the algorithm


def execution_order(
    n: int, instances: Mapping[InstanceId, tuple[int, Any]], *, executed: Collection[InstanceId] = ()
) -> list[InstanceId]:
    """Return the executable instances in the order in which a replica executes them.

    An instance is executable when all of its transitive dependencies are committed. Dependencies come first. Ties, both
    within a strongly connected component and between independent ones, are broken by `(seq, replica, slot)`.

    Args:
        n: The number of replicas. Replicas and slots are numbered from 0.
        instances: The committed instances, as a mapping from `(replica, slot)` to `(seq, deps)`. `deps` is either a
            collection of `(replica, slot)` pairs or a vector of `n` slots. In a vector, `deps[q] = i` means instances
            `(q, 0)` through `(q, i)`, and -1 means none.
        executed: Instances that are already executed. They satisfy dependencies and are not returned.

    Raises:
        ValueError: A dependency is out of range, or a vector's length is not `n`.
    """
    past = set(executed)
    edges = {here: _explicit(n, here, deps) - past for here, (_, deps) in instances.items() if here not in past}
    runnable = _closed(edges)
    order: list[InstanceId] = []
    placed: set[InstanceId] = set()

    def rank(here: InstanceId) -> tuple[int, int, Slot]:
        return instances[here][0], *here

    def place(component: list[InstanceId]) -> None:
        component.sort(key=rank)
        order.extend(component)
        placed.update(component)

    for root in sorted(runnable, key=rank):
        if root not in placed:
            _tarjan(root, lambda here: sorted(edges[here] - placed, key=rank), place)
    return order


def _explicit(n: int, here: InstanceId, deps: Any) -> set[InstanceId]:
    """Convert `deps` to a set of instance IDs that excludes the instance itself."""
    given = list(deps)
    if all(isinstance(dep, int) for dep in given) and (given or n == 0):
        if len(given) != n:
            raise ValueError(f"instance {here}: a vector of {len(given)} numbers; there are {n} replicas")
        found = {(replica, slot) for replica, last in enumerate(given) for slot in range(last + 1)}
    else:
        found = {(int(replica), int(slot)) for replica, slot in given}
    for replica, slot in found:
        if not 0 <= replica < n or slot < 0:
            raise ValueError(f"instance {here}: there is no instance {(replica, slot)} among {n} replicas")
    return found - {here}


def _closed(edges: Mapping[InstanceId, set[InstanceId]]) -> set[InstanceId]:
    """Return the instances whose transitive dependencies are all present."""
    users: dict[InstanceId, list[InstanceId]] = {}
    for here, deps in edges.items():
        for there in deps:
            users.setdefault(there, []).append(here)
    stuck = [there for there in users if there not in edges]
    open_ones: set[InstanceId] = set(stuck)
    while stuck:
        for user in users.get(stuck.pop(), ()):
            if user not in open_ones:
                open_ones.add(user)
                stuck.append(user)
    return {here for here in edges if here not in open_ones}


def _tarjan(
    root: InstanceId,
    deps_of: Callable[[InstanceId], list[InstanceId]],
    place: Callable[[list[InstanceId]], None],
) -> None:
    index = {root: 0}
    low = {root: 0}
    stack, on_stack = [root], {root}
    path = [(root, iter(deps_of(root)))]
    while path:
        here, deps = path[-1]
        for there in deps:
            if there not in index:
                index[there] = low[there] = len(index)
                stack.append(there)
                on_stack.add(there)
                path.append((there, iter(deps_of(there))))
                break
            if there in on_stack:
                low[here] = min(low[here], index[there])
        else:
            path.pop()
            if path:
                low[path[-1][0]] = min(low[path[-1][0]], low[here])
            if low[here] == index[here]:
                cut = stack.index(here)
                component = stack[cut:]
                del stack[cut:]
                on_stack.difference_update(component)
                place(component)


__all__ = ["Executor", "execution_order"]
