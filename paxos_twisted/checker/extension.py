"""The step of the linearization search that explains one response.

When an operation X returns, each configuration without X is extended by sequences of pending operations that end in X.

**Partial-order reduction.** A sequence is kept only if each operation in it is linked to X by a chain of later
operations with shared keys; any other operation can be linearized after X instead. Reads are linearized as soon as they
match, because they do not restrict what can follow. Unknown operations (those without a response) can always be
linearized later, so of two configurations with the same state, one that has used a subset of the other's unknown
operations dominates it.

**Ranking.** Operations that can take effect in only one order are tried in that order. See `RankedModel`.

**Overwrites.** If 16 puts of one key are pending and one returns, any subset of the others may have preceded it. That
makes 32,768 configurations, although all of them have the same value. The search avoids them by deciding later::

    put 1     |-------------------|        When "put 2" returns, it is linearized alone, and the time is kept as
    get: 1      |--------------|           the key's *cut*. When the get returns, "put 1, get" is *hidden* in front
    put 2        |-----|                   of "put 2". That is possible because both were invoked before the cut,
                       cut                 and it leaves the value at 2.

A *segment* is an overwrite and the operations that follow it up to the next one. No segment depends on those before it,
so a sequence needs at most one overwrite: every earlier segment can be hidden when its first operation returns. This
holds only while all operations access a single key. Otherwise, all sequences are tried. See `OverwritingModel`.
"""

from collections import deque
from collections.abc import Hashable, Iterable, Sequence
from typing import NamedTuple

from paxos_twisted.apps.model import Model, State
from paxos_twisted.checker.configuration import Budget, Config, PendingOp, VisitedSet

KEYS_PER_STEP = 16
"""Number of keys that cost one extra step. This accounts for operations, such as listings, that access many keys."""

LOOKUPS_PER_STEP = 8
"""Number of pending operations whose examination costs one step, if the model need not be asked."""

KNOWN_STEPS_MAX = 256
"""Maximum size of `PendingOp.known_steps`. An unknown operation stays pending, and would otherwise keep every state."""


class _Path[T](NamedTuple):
    """A linked list of the operations that led to a configuration, most recent first."""

    parent: _Path[T] | None
    operation: T
    changed: bool


type _Move[Op, Result] = tuple[PendingOp[Op, Result], tuple[int, ...], int]
"""A pending operation, the positions of its keys in a configuration, and the bit of its ranked predecessor or 0."""

type _Node[Op, Result] = tuple[Config, int, _Path[PendingOp[Op, Result]] | None]
"""A configuration, the number of unknown operations that were used to reach it, and the path to it."""


class Response[Op, Result](NamedTuple):
    """A response to explain, and the limits on the effort."""

    target: PendingOp[Op, Result]
    time: int
    unknown_max: int
    """Maximum number of unknown operations in a sequence."""
    nodes_max: int
    """Maximum number of configurations to visit."""


class Extension[Op, Result]:
    """A breadth-first search for the sequences that explain one response.

    Args:
        model: The specification.
        budget: Is charged for the work.
        keys: The keys to which the values of a configuration belong.
        relevant: The pending operations that may be linearized, including the target. They access only `keys`.
        response: The response to explain.
    """

    def __init__(
        self,
        model: Model[Op, Result],
        budget: Budget,
        keys: tuple[Hashable, ...],
        relevant: Sequence[PendingOp[Op, Result]],
        response: Response[Op, Result],
    ) -> None:
        self.is_pruned = False
        """Whether a limit has kept the search from trying a sequence."""
        self._model = model
        self._budget = budget
        self._keys = keys
        self._relevant = relevant
        self._response = response
        self._target = response.target
        self._remaining_nodes = response.nodes_max
        self._unknown_bits = [pending.bit for pending in relevant if pending.result is None]
        index = {key: position for position, key in enumerate(keys)}
        predecessors = _find_predecessors(relevant)
        self._moves = [
            (pending, tuple([index[key] for key in pending.keys]), predecessors.get(pending.task_id, 0))
            for pending in relevant
            if pending.overwrite is None or len(keys) > 1
        ]
        asked = [positions for pending, positions, _ in self._moves if pending.known_steps is None]
        self._node_cost = max(sum([1 + len(positions) // KEYS_PER_STEP for positions in asked]), 1)
        self._node_cost += (len(self._moves) - len(asked)) // LOOKUPS_PER_STEP
        self._overwrites = self._list_useful_overwrites() if len(self._moves) < len(relevant) else []

    def extend(self, configs: Sequence[Config]) -> list[Config]:
        """Return the configurations in which the target is linearized, given those in which it is not."""
        extended = self._explore([(config, 0, None) for config in configs], may_pass_target=False)
        if self._target.known_steps is not None:  # The model has overwrites, and the target has one key.
            extended += self._hide_target(configs)
        return extended

    # Overwrites

    def _list_useful_overwrites(self) -> list[PendingOp[Op, Result]]:
        """Return the overwrites with which a segment that includes the target may begin."""
        if self._target.overwrite is not None:
            return [self._target]
        successors = [pending for pending, _, _ in self._moves if pending is self._target or not pending.is_read]
        return [
            pending
            for pending in self._relevant
            if pending.overwrite is not None
            and any(self._step(successor, pending.overwrite) is not None for successor in successors)
        ]

    def _hide_target(self, configs: Sequence[Config]) -> list[Config]:
        """Return the configurations that result from hiding a segment with the target in front of the key's cut."""
        target = self._target
        position = self._keys.index(target.keys[0])
        searches: dict[int, Extension[Op, Result]] = {}
        hidden: list[Config] = []
        for values, linearized, cuts in configs:
            cut = cuts[position]
            current = (values[position],)
            # A read that matches the current value needs no segment, which can still be hidden when it returns itself.
            if target.invoked_at >= cut or (target.is_read and self._step(target, current) == current):
                continue
            if cut not in searches:
                older = [other for other in self._relevant if other.invoked_at < cut and other.keys == target.keys]
                searches[cut] = Extension(self._model, self._budget, target.keys, older, self._response)
            hidden += [(values, mask, cuts) for mask in searches[cut].list_segments(linearized)]
        self.is_pruned |= any(search.is_pruned for search in searches.values())
        return hidden

    def list_segments(self, linearized: int) -> list[int]:
        """Return the masks that result from adding one segment with the target to `linearized`.

        A segment may continue after the target, because its value is forgotten, and nothing can be appended later.
        """
        starts = self._overwrite(((None,), linearized, (0,)), 0, None)
        return [mask for _, mask, _ in self._explore(starts, may_pass_target=True)]

    def _overwrite(
        self, config: Config, unknown_count: int, path: _Path[PendingOp[Op, Result]] | None
    ) -> list[_Node[Op, Result]]:
        """Return the nodes that follow `config` by an overwrite. There are none if the sequence already has one."""
        _, linearized, cuts = config
        now = (self._response.time,)
        if cuts == now:
            return []
        self._budget.consume(len(self._overwrites) // LOOKUPS_PER_STEP)
        return [
            (
                (value, linearized | pending.bit, now),
                unknown_count + (pending.result is None),
                _Path(path, pending, True),
            )
            for pending in self._overwrites
            if (value := pending.overwrite) is not None
            and not linearized & pending.bit
            and self._may_use(pending, linearized, unknown_count)
        ]

    # The search

    def _explore(self, starts: list[_Node[Op, Result]], *, may_pass_target: bool) -> list[Config]:
        """Return the configurations with the target that can be reached from `starts`."""
        target = self._target
        visited = VisitedSet(self._unknown_bits, self._budget)
        for config, _, _ in starts:
            visited.add_if_new(*config)
        queue = deque(starts)
        found: dict[Config, None] = {}
        copy_cost = len(self._keys) // KEYS_PER_STEP
        while queue:
            self._remaining_nodes -= 1
            if self._remaining_nodes < 0:
                self.is_pruned = True
                break
            (values, initial_mask, cuts), unknown_count, path = queue.popleft()
            linearized, path, changes = self._try_moves(values, initial_mask, path)
            if linearized & target.bit:
                if _leads_to(path, target):
                    found[values, linearized, cuts] = None
                if not may_pass_target:
                    continue
            if linearized != initial_mask and not visited.add_if_new(values, linearized, cuts):
                continue
            if copy_cost:
                self._budget.consume(copy_cost * len(changes))
            children = self._overwrite((values, linearized, cuts), unknown_count, path) if self._overwrites else []
            for (pending, positions, _), after in changes:
                if self._may_use(pending, linearized, unknown_count):
                    child = _replace_values(values, positions, after), linearized | pending.bit, cuts
                    children.append((child, unknown_count + (pending.result is None), _Path(path, pending, True)))
            for node in children:
                if node[0][1] & target.bit and not may_pass_target:
                    if _leads_to(path, target):
                        found[node[0]] = None
                elif visited.add_if_new(*node[0]):
                    queue.append(node)
        return list(found)

    def _try_moves(
        self, values: State, linearized: int, path: _Path[PendingOp[Op, Result]] | None
    ) -> tuple[int, _Path[PendingOp[Op, Result]] | None, list[tuple[_Move[Op, Result], State]]]:
        """Linearize the reads that match `values`, and find the operations that can change them.

        Returns:
            The mask and the path with those reads, and each possible change with the values that it leaves.
        """
        self._budget.consume(self._node_cost)
        step = self._model.step
        is_single_key = len(values) == 1
        changes = []
        for move in self._moves:
            pending, positions, predecessor = move
            if linearized & pending.bit or linearized & predecessor != predecessor:
                continue
            before = values if is_single_key else tuple([values[position] for position in positions])
            is_cached = pending.known_steps is not None
            after = self._step(pending, before) if is_cached else step(before, pending.op, pending.result)
            if after is None:
                continue
            if pending.is_read and after == before:
                linearized |= pending.bit
                path = _Path(path, pending, False)
            elif pending.result is not None or after != before:
                changes.append((move, after))
        return linearized, path, changes

    def _step(self, pending: PendingOp[Op, Result], before: State) -> State | None:
        """Return the result of `Model.step` for an operation that has `known_steps`."""
        known_steps = pending.known_steps
        assert known_steps is not None
        if before not in known_steps:
            self._budget.consume(1)
            if len(known_steps) == KNOWN_STEPS_MAX:
                known_steps.clear()
            known_steps[before] = self._model.step(before, pending.op, pending.result)
        return known_steps[before]

    def _may_use(self, pending: PendingOp[Op, Result], linearized: int, unknown_count: int) -> bool:
        """Return whether an operation may be next, which is restricted only if its outcome is unknown."""
        if pending.result is not None:
            return True
        duplicate_of = pending.duplicate_of
        if duplicate_of is not None and not duplicate_of.is_retired and not linearized & duplicate_of.bit:
            return False
        self.is_pruned |= unknown_count >= self._response.unknown_max
        return unknown_count < self._response.unknown_max


def _find_predecessors[Op, Result](pending: Iterable[PendingOp[Op, Result]]) -> dict[int, int]:
    """Map each ranked task to the bit of its predecessor on the same key, or to 0 if it has none."""
    predecessors: dict[int, int] = {}
    last_bit: dict[Hashable, int] = {}
    for _, task_id, op in sorted((op.rank, op.task_id, op) for op in pending if op.rank is not None):
        predecessors[task_id] = last_bit.get(op.keys[0], 0)
        last_bit[op.keys[0]] = op.bit
    return predecessors


def _leads_to[Op, Result](path: _Path[PendingOp[Op, Result]] | None, target: PendingOp[Op, Result]) -> bool:
    """Return whether every write on `path` is linked to `target` by shared keys, so that none can be postponed."""
    keys = set(target.keys)
    while path is not None:
        pending = path.operation
        if pending is not target:
            if not keys.isdisjoint(pending.keys):
                keys.update(pending.keys)
            elif path.changed:
                return False
        path = path.parent
    return True


def _replace_values(values: State, positions: tuple[int, ...], after: State) -> State:
    if len(values) == len(positions) == 1:
        return after
    new_values = list(values)
    for position, value in zip(positions, after, strict=True):
        new_values[position] = value
    return tuple(new_values)
