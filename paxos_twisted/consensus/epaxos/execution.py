"""Execution order: the strongly connected components of the dependency graph, dependencies first.

Within a component, instances are ordered by `(seq, replica, slot)`, because `seq` alone has ties. The search is
iterative, because dependency chains can exceed Python's recursion limit. It is also incremental: a blocked instance is
revisited only when the instance that blocks it commits. [EP 4.3.2; rules 72, 73]
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.epaxos.instance import Instance, InstanceId, InstanceSpace
from paxos_twisted.consensus.epaxos.messages import COMMITTED, EXECUTED
from paxos_twisted.consensus.epaxos.observer import InstanceObserver


class Executor:
    """Incremental scheduler that orders committed instances for execution."""

    def __init__(self, instances: InstanceSpace) -> None:
        self.instances = instances
        self.waiters: dict[InstanceId, list[Instance]] = {}
        """For each uncommitted instance, the committed instances that it blocks, directly or transitively."""
        self.blocking_since_ms: dict[InstanceId, int] = {}
        """The engine time at which each uncommitted instance began to block execution."""
        self.backlog_size = 0
        """The number of committed instances that are not yet executed."""
        self.component_sizes: list[int] = []
        """Sizes of the components executed since the caller last cleared this list."""
        self.observer: InstanceObserver | None = None
        self._ready: list[Instance] = []

    def on_committed(self, instance: Instance) -> None:
        """Schedule a newly committed instance and the instances that it was blocking."""
        self.backlog_size += 1
        self._ready.append(instance)
        self._wake(instance.id)

    def _wake(self, blocker: InstanceId) -> None:
        self.blocking_since_ms.pop(blocker, None)
        for waiter in self.waiters.pop(blocker, ()):
            waiter.blocked_on = None
            self._ready.append(waiter)

    def reset(self) -> None:
        """Reschedule all committed instances after a snapshot is installed."""
        for blocker in list(self.waiters):
            self._wake(blocker)
        self.blocking_since_ms.clear()
        self._ready = [instance for instance in self.instances if instance.status == COMMITTED]
        self.backlog_size = len(self._ready)

    def run(self, now_ms: int, is_selected: Callable[[int, Slot], bool] | None = None) -> list[Instance]:
        """Mark all executable instances, or only the selected ones, as executed and return them in order."""
        executed: list[Instance] = []
        ready, self._ready = self._ready, []
        # Sort so that replicas order independent instances alike whenever they see them together. [rule 73]
        ready.sort(key=_execution_key)
        for root in ready:
            if is_selected is not None and not is_selected(*root.id):
                self._ready.append(root)
            elif root.status == COMMITTED and root.blocked_on is None:
                self._explore(root, executed, now_ms)
        return executed

    def _explore(self, root: Instance, executed: list[Instance], now_ms: int) -> None:
        """Run Tarjan's algorithm from `root`, executing each component as soon as it is complete.

        The search stops at an uncommitted instance, which blocks everything that is still on the stack.
        """
        index: dict[InstanceId, int] = {root.id: 0}
        lowlink: dict[InstanceId, int] = {root.id: 0}
        stack: list[Instance] = [root]
        path: list[tuple[Instance, Iterator[InstanceId]]] = [(root, self._unexecuted_deps(root))]
        while path:
            instance, deps = path[-1]
            instance_id = instance.id
            for dep_id in deps:
                if dep_id in index:  # It is still on the stack, or it would be executed.
                    lowlink[instance_id] = min(lowlink[instance_id], index[dep_id])
                    continue
                dependency = self.instances.get(*dep_id)
                # An uncommitted dependency cannot be skipped. Suppose that x depends on y, whose commit has not arrived
                # here. A replica that has both may execute y first, so executing x now could make the two diverge.
                # [rule 72]
                if dependency is None or dependency.status < COMMITTED or dependency.blocked_on is not None:
                    blocker = dep_id if dependency is None or dependency.blocked_on is None else dependency.blocked_on
                    self._block(stack, blocker, now_ms)
                    return
                index[dep_id] = len(index)
                lowlink[dep_id] = index[dep_id]
                stack.append(dependency)
                path.append((dependency, self._unexecuted_deps(dependency)))
                break
            else:
                path.pop()
                if path:
                    parent_id = path[-1][0].id
                    lowlink[parent_id] = min(lowlink[parent_id], lowlink[instance_id])
                if lowlink[instance_id] == index[instance_id]:
                    self._run_component(_pop_component(stack, instance), executed)

    def _unexecuted_deps(self, instance: Instance) -> Iterator[InstanceId]:
        """Yield an instance's unexecuted dependencies, lowest slots first, since they are the likeliest blockers.

        Dependencies that are executed during the iteration are skipped.
        """
        for replica, last in enumerate(instance.deps):
            log = self.instances.logs[replica]
            slot = log.executed + 1
            while slot <= last:
                if slot not in log.executed_above and (slot != instance.slot or replica != instance.replica):
                    yield replica, slot
                slot = max(slot, log.executed) + 1

    def _block(self, stack: list[Instance], blocker: InstanceId, now_ms: int) -> None:
        waiters = self.waiters.setdefault(blocker, [])
        self.blocking_since_ms.setdefault(blocker, now_ms)
        for instance in stack:
            instance.blocked_on = blocker
            waiters.append(instance)

    def _run_component(self, component: list[Instance], executed: list[Instance]) -> None:
        # The search order is not the same everywhere. If x and y depend on each other, each replica enters the cycle at
        # a point that depends on the order in which the commits arrived. Without the sort, one could execute x first
        # and another y. The same would happen if a tie in `seq` were left unbroken. [rule 73]
        if len(component) > 1:
            component.sort(key=_execution_key)
        self.component_sizes.append(len(component))
        self.backlog_size -= len(component)
        for instance in component:
            instance.status = EXECUTED
            self.instances.logs[instance.replica].mark_executed(instance.slot)
            executed.append(instance)
        if self.observer is not None:
            self.observer.on_executed(component)


def _pop_component(stack: list[Instance], root: Instance) -> list[Instance]:
    component: list[Instance] = []
    while True:
        instance = stack.pop()
        component.append(instance)
        if instance is root:
            return component


def _execution_key(instance: Instance) -> tuple[int, int, Slot]:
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
    executed_ids = set(executed)
    edges = {
        instance_id: _expand_deps(n, instance_id, deps) - executed_ids
        for instance_id, (_, deps) in instances.items()
        if instance_id not in executed_ids
    }
    runnable = _find_runnable(edges)
    order: list[InstanceId] = []
    emitted: set[InstanceId] = set()

    def sort_key(instance_id: InstanceId) -> tuple[int, int, Slot]:
        return instances[instance_id][0], *instance_id

    def emit_component(component: list[InstanceId]) -> None:
        component.sort(key=sort_key)
        order.extend(component)
        emitted.update(component)

    for root in sorted(runnable, key=sort_key):
        if root not in emitted:
            _tarjan(root, lambda instance_id: sorted(edges[instance_id] - emitted, key=sort_key), emit_component)
    return order


def _expand_deps(n: int, instance_id: InstanceId, deps: Any) -> set[InstanceId]:
    """Convert `deps` to a set of instance IDs that excludes the instance itself."""
    items = list(deps)
    if all(isinstance(dep, int) for dep in items) and (items or n == 0):
        if len(items) != n:
            raise ValueError(f"instance {instance_id}: dependency vector must have {n} entries, got {len(items)}")
        dep_ids = {(replica, slot) for replica, last in enumerate(items) for slot in range(last + 1)}
    else:
        dep_ids = {(int(replica), int(slot)) for replica, slot in items}
    for replica, slot in dep_ids:
        if not 0 <= replica < n or slot < 0:
            raise ValueError(f"instance {instance_id}: dependency {(replica, slot)} is out of range for {n} replicas")
    return dep_ids - {instance_id}


def _find_runnable(edges: Mapping[InstanceId, set[InstanceId]]) -> set[InstanceId]:
    """Return the instances whose transitive dependencies are all present."""
    dependents: dict[InstanceId, list[InstanceId]] = {}
    for instance_id, deps in edges.items():
        for dep_id in deps:
            dependents.setdefault(dep_id, []).append(instance_id)
    worklist = [dep_id for dep_id in dependents if dep_id not in edges]
    blocked: set[InstanceId] = set(worklist)
    while worklist:
        for dependent in dependents.get(worklist.pop(), ()):
            if dependent not in blocked:
                blocked.add(dependent)
                worklist.append(dependent)
    return {instance_id for instance_id in edges if instance_id not in blocked}


def _tarjan(
    root: InstanceId,
    get_deps: Callable[[InstanceId], list[InstanceId]],
    emit_component: Callable[[list[InstanceId]], None],
) -> None:
    index = {root: 0}
    lowlink = {root: 0}
    stack = [root]
    on_stack = {root}
    path = [(root, iter(get_deps(root)))]
    while path:
        instance_id, deps = path[-1]
        for dep_id in deps:
            if dep_id not in index:
                index[dep_id] = len(index)
                lowlink[dep_id] = index[dep_id]
                stack.append(dep_id)
                on_stack.add(dep_id)
                path.append((dep_id, iter(get_deps(dep_id))))
                break
            if dep_id in on_stack:
                lowlink[instance_id] = min(lowlink[instance_id], index[dep_id])
        else:
            path.pop()
            if path:
                lowlink[path[-1][0]] = min(lowlink[path[-1][0]], lowlink[instance_id])
            if lowlink[instance_id] == index[instance_id]:
                root_index = stack.index(instance_id)
                component = stack[root_index:]
                del stack[root_index:]
                on_stack.difference_update(component)
                emit_component(component)


__all__ = ["Executor", "execution_order"]
