"""Just-in-time linearization search over configurations that are factored by key.

**Just-in-time linearization** [Lowe 2017]. An operation need not be linearized before its response arrives. The search
therefore processes events in time order and keeps every configuration (a state, plus the set of pending operations
already linearized) that is consistent with the responses so far. When X returns, each configuration without X is
extended by sequences of pending operations that end in X. If no configuration remains, the history is not linearizable.

**Factoring by key** [after Horn & Kroening 2015]. The set of configurations is stored as a product of factors over
disjoint keys. An operation that spans several factors joins them, and they split again once it is resolved. Uncertainty
about one key is therefore not multiplied by uncertainty about another.

**Partial-order reduction.** A sequence that ends in X is kept only if each operation in it is linked to X by a chain of
later operations with shared keys; any other operation can be linearized after X instead. Reads are linearized as soon
as they match, because they do not restrict what can follow. Unknown operations (those without a response) can always be
linearized later, so of two configurations with the same state, one that has used a subset of the other's unknown
operations dominates it.

**Ranking.** Operations that can take effect in only one order are tried in that order. See `RankedModel`.

**Pruning.** `SearchLimits` bounds the search, and a factor from which configurations were dropped is marked as pruned.
Running out of configurations proves a violation only if the factor was not pruned.
"""

from collections import deque
from collections.abc import Hashable, Iterable, Sequence
from itertools import count, islice
from typing import NamedTuple

from paxos_twisted.apps.model import Model, RankedModel, State

Config = tuple[State, int]
"""The values of a factor's keys, and a bitmask of the pending operations that are already linearized."""


class Task[Op, Result](NamedTuple):
    """An operation to linearize."""

    op: Op
    result: Result | None
    """The observed result, or None if the outcome is unknown."""
    origin: int
    """Index of the history operation that this task was derived from."""


class SearchLimits(NamedTuple):
    """Bounds beyond which the search is pruned."""

    slack: int
    """Number of unknown operations to try beyond the minimum that explains a response."""
    unknown_max: int
    """Maximum number of unknown operations to linearize for one response."""
    nodes_max: int
    """Maximum number of configurations to visit for one response."""
    width: int
    """Maximum number of configurations in a factor."""


CONFIGS_SHOWN = 4
"""Maximum number of configurations in an explanation."""

PRECEDING_OPERATIONS_SHOWN = 6
"""Maximum number of preceding operations in an explanation."""

UNBOUNDED = 2**62
COMPLETE = SearchLimits(UNBOUNDED, UNBOUNDED, UNBOUNDED, UNBOUNDED)
"""Limits for an exhaustive search."""


KEYS_PER_STEP = 16
"""Number of keys that cost one extra step. This accounts for operations, such as listings, that access many keys."""


class BudgetExhaustedError(Exception):
    """The search has used up its step budget."""


class Budget:
    """A counter of remaining search steps, which serves as a deterministic time limit."""

    __slots__ = ("remaining",)

    def __init__(self, steps: int) -> None:
        self.remaining = steps

    def consume(self, steps: int) -> None:
        """Deduct `steps` from the budget.

        Raises:
            BudgetExhaustedError: Fewer than `steps` steps remain.
        """
        self.remaining -= steps
        if self.remaining < 0:
            raise BudgetExhaustedError


class PendingOp[Op, Result]:
    """An invoked operation that is not yet linearized in every configuration."""

    __slots__ = ("bit", "duplicate_of", "is_read", "is_retired", "keys", "op", "rank", "result", "task_id")

    def __init__(
        self, task_id: int, task: Task[Op, Result], keys: tuple[Hashable, ...], bit: int, is_read: bool
    ) -> None:
        self.task_id = task_id
        self.op = task.op
        self.result = task.result
        self.keys = keys
        self.bit = bit
        self.is_read = is_read
        self.is_retired = False
        """Whether the operation is linearized in every configuration."""
        self.rank: int | None = None
        """Position in the order required by a `RankedModel` model, or None if the operation is unranked."""
        self.duplicate_of: PendingOp[Op, Result] | None = None
        """An identical unknown operation that was invoked earlier. By symmetry, that one is linearized first."""


class DeadEnd[Op, Result](NamedTuple):
    """A response that no configuration can explain, with context for reporting it."""

    task_id: int
    """Index of the task whose response cannot be explained."""
    pruned: bool
    """Whether the search was pruned, in which case higher limits may still find a linearization."""
    keys: tuple[Hashable, ...]
    configs: Sequence[tuple[State, tuple[int, ...]]]
    """Up to `CONFIGS_SHOWN` final configurations: the values of `keys`, and the pending tasks linearized in each."""
    concurrent: tuple[int, ...]
    """The concurrent tasks that were candidates to precede the failing task."""
    linearized: tuple[int, ...]
    """The most recent tasks on `keys` that are linearized in every configuration, in approximate order."""


class _VisitedSet:
    """A set of visited configurations, which also covers the configurations that they dominate."""

    __slots__ = ("_budget", "_unknown_bits", "_unknown_masks")

    def __init__(self, unknown_bits: list[int], budget: Budget) -> None:
        self._unknown_bits = sum(unknown_bits)
        self._unknown_masks: dict[Config, list[int]] = {}
        self._budget = budget

    def add_if_new(self, values: State, linearized: int) -> bool:
        """Add a configuration and return True, unless a visited configuration equals or dominates it."""
        unknown_mask = linearized & self._unknown_bits
        visited_masks = self._unknown_masks.get((values, linearized ^ unknown_mask))
        if visited_masks is None:
            self._unknown_masks[values, linearized ^ unknown_mask] = [unknown_mask]
            return True
        self._budget.consume(len(visited_masks) >> 4)
        if any(other & unknown_mask == other for other in visited_masks):
            return False
        visited_masks.append(unknown_mask)
        return True


class _Factor:
    """The possible configurations of a set of keys, independent of all other keys."""

    __slots__ = ("configs", "keys", "pruned")

    def __init__(self, keys: tuple[Hashable, ...], configs: list[Config], pruned: bool) -> None:
        self.keys = keys
        self.configs = configs  # Never empty between events.
        self.pruned = pruned


class _Path[T](NamedTuple):
    """A linked list of the operations that led to a configuration, most recent first."""

    parent: _Path[T] | None
    operation: T
    changed: bool


class Search[Op, Result]:
    """A single pass over a history, driven by calls to `on_invoke` and `on_response` in time order."""

    def __init__(
        self, model: Model[Op, Result], tasks: Sequence[Task[Op, Result]], budget: Budget, limits: SearchLimits
    ) -> None:
        self._model = model
        self._rank = model.rank if isinstance(model, RankedModel) else None
        self._tasks = tasks
        self._budget = budget
        self._limits = limits
        self._factors: dict[Hashable, _Factor] = {}
        self._pending_by_key: dict[Hashable, list[PendingOp[Op, Result]]] = {}
        self._awaiting_response: dict[int, PendingOp[Op, Result]] = {}
        self._by_bit: dict[int, PendingOp[Op, Result]] = {}
        self._free_bits: list[int] = []
        self._linearized: list[int] = []

    def run(self, events: Sequence[int]) -> DeadEnd[Op, Result] | None:
        """Process all events, and return None if a linearization exists.

        Args:
            events: The events in time order, as i for the invocation of task i and ~i for its response.

        Raises:
            BudgetExhaustedError: The budget ran out before the search finished.
        """
        for event in events:
            if event >= 0:
                self.on_invoke(event)
            elif (dead_end := self.on_response(~event)) is not None:
                return dead_end
        return None

    def on_invoke(self, task_id: int) -> None:
        """Mark a task as pending, so that it can be linearized from now on."""
        task = self._tasks[task_id]
        is_unknown = task.result is None
        is_read = self._model.is_read(task.op, task.result)
        if is_unknown and is_read:
            return
        keys = self._model.keys(task.op, task.result)
        bit = self._free_bits.pop() if self._free_bits else 1 << len(self._by_bit)
        pending = PendingOp(task_id, task, keys, bit, is_read)
        self._by_bit[bit] = pending
        if is_unknown:
            for other in self._pending_by_key.get(keys[0], ()):
                if other.result is None and other.op == task.op:
                    pending.duplicate_of = other
        else:
            self._awaiting_response[task_id] = pending
            if self._rank is not None:
                pending.rank = self._rank(task.op, task.result)
        for key in keys:
            self._pending_by_key.setdefault(key, []).append(pending)

    def on_response(self, task_id: int) -> DeadEnd[Op, Result] | None:
        """Linearize a task that has returned. Return a `DeadEnd` if that is impossible, otherwise None."""
        target = self._awaiting_response.pop(task_id)
        if target.is_retired:
            return None
        if self._try_fast_path(target):
            return None
        return self._search_interleavings(target)

    def _try_fast_path(self, target: PendingOp[Op, Result]) -> bool:
        """Linearize `target` if its keys have unambiguous values and no other pending operations.

        Returns:
            True on success, or False if the full search is required.
        """
        factors = []
        state = []
        for key in target.keys:
            factor = self._get_factor(key)
            if len(self._pending_by_key[key]) > 1 or len(factor.keys) > 1 or len(factor.configs) > 1:
                return False
            factors.append(factor)
            state.append(factor.configs[0][0][0])
        self._budget.consume(1)
        after = self._model.step(tuple(state), target.op, target.result)
        if after is None:
            return False
        for factor, value in zip(factors, after, strict=True):
            factor.configs[0] = ((value,), 0)
        self._retire(target)
        return True

    def _search_interleavings(self, target: PendingOp[Op, Result]) -> DeadEnd[Op, Result] | None:
        limits = self._limits
        min_unknown: int | None = None
        for unknown_max in [UNBOUNDED] if limits.slack == UNBOUNDED else count():
            relevant, keys, pruned = self._find_relevant(target, unknown_max)
            factor = self._join(keys)
            with_target = [config for config in factor.configs if config[1] & target.bit]
            without_target = [config for config in factor.configs if not config[1] & target.bit]
            extended, extension_pruned = self._extend(factor, without_target, relevant, target, unknown_max)
            pruned |= extension_pruned
            if min_unknown is None and (with_target or extended):
                min_unknown = unknown_max
            if (
                not pruned
                or unknown_max >= limits.unknown_max
                or (min_unknown is not None and unknown_max >= min_unknown + limits.slack)
            ):
                break
        factor.pruned |= pruned
        configs = self._drop_dominated([*with_target, *extended])
        if not configs:
            tried = tuple(pending.task_id for pending in relevant if pending is not target)
            preceding = self._find_preceding(set(factor.keys))
            return DeadEnd(
                target.task_id, factor.pruned, factor.keys, self._sample_configs(factor.configs), tried, preceding
            )
        if len(configs) > limits.width:
            configs = sorted(configs, key=_count_linearized)[: limits.width]
            factor.pruned = True
        factor.configs = configs
        self._simplify(factor, target)
        return None

    def _find_relevant(
        self, target: PendingOp[Op, Result], unknown_max: int
    ) -> tuple[list[PendingOp[Op, Result]], dict[Hashable, None], bool]:
        """Find the pending operations that share keys with `target`, directly or transitively.

        Returns:
            The operations in task order, their keys (a dict used as an ordered set), and whether any operation was
            skipped because reaching it takes more than `unknown_max` unknown operations.
        """
        keys = dict.fromkeys(target.keys)
        reachable = {target.task_id: target}
        frontier = list(target.keys)
        hops = 0
        next_hop: dict[int, PendingOp[Op, Result]] = {}
        while True:
            while frontier:
                for pending in self._pending_by_key[frontier.pop()]:
                    if pending.task_id in reachable:
                        continue
                    if pending.result is None:
                        next_hop[pending.task_id] = pending
                        continue
                    reachable[pending.task_id] = pending
                    frontier += [key for key in pending.keys if key not in keys]
                    keys |= dict.fromkeys(pending.keys)
            for task_id in reachable:
                next_hop.pop(task_id, None)
            if not next_hop or hops >= unknown_max:
                break
            hops += 1
            reachable |= next_hop
            for pending in next_hop.values():
                frontier += [key for key in pending.keys if key not in keys]
                keys |= dict.fromkeys(pending.keys)
            next_hop = {}
        return [reachable[task_id] for task_id in sorted(reachable)], keys, bool(next_hop)

    def _extend(
        self,
        factor: _Factor,
        configs: list[Config],
        relevant: list[PendingOp[Op, Result]],
        target: PendingOp[Op, Result],
        unknown_max: int,
    ) -> tuple[list[Config], bool]:
        """Extend `configs` by sequences of pending operations that end in `target`.

        Returns:
            The resulting configurations, and whether the search was pruned.
        """
        step = self._model.step
        budget = self._budget
        nodes_max = self._limits.nodes_max
        index = {key: position for position, key in enumerate(factor.keys)}
        predecessors = _find_predecessors(relevant)
        moves = [
            (pending, tuple(index[key] for key in pending.keys), predecessors.get(pending.task_id, 0))
            for pending in relevant
        ]
        cost = sum(1 + len(positions) // KEYS_PER_STEP for _, positions, _ in moves)
        copy_cost = len(factor.keys) // KEYS_PER_STEP
        queue: deque[tuple[State, int, int, _Path[PendingOp[Op, Result]] | None]] = deque(
            (values, linearized, 0, None) for values, linearized in configs
        )
        extended: dict[Config, None] = {}
        visited = _VisitedSet([pending.bit for pending in relevant if pending.result is None], budget)
        for values, linearized in configs:
            visited.add_if_new(values, linearized)
        pruned = False
        nodes = 0
        while queue:
            nodes += 1
            if nodes > nodes_max:
                return list(extended), True
            values, linearized, unknown_count, path = queue.popleft()
            budget.consume(cost)
            changes = []
            initial_mask = linearized
            for pending, positions, predecessor in moves:
                if linearized & pending.bit or linearized & predecessor != predecessor:
                    continue
                before = tuple([values[position] for position in positions])
                after = step(before, pending.op, pending.result)
                if after is None:
                    continue
                if pending.is_read and after == before:
                    linearized |= pending.bit
                    path = _Path(path, pending, False)
                elif pending.result is not None or after != before:
                    changes.append((pending, positions, after))
            if linearized & target.bit:
                if _leads_to(path, target):
                    extended[values, linearized] = None
                continue
            if linearized != initial_mask and not visited.add_if_new(values, linearized):
                continue
            budget.consume(copy_cost * len(changes))
            for pending, positions, after in changes:
                if pending is target:
                    if _leads_to(path, target):
                        extended[_replace_values(values, positions, after), linearized | target.bit] = None
                    continue
                next_unknown_count = unknown_count
                if pending.result is None:
                    duplicate_of = pending.duplicate_of
                    if duplicate_of is not None and not duplicate_of.is_retired and not linearized & duplicate_of.bit:
                        continue
                    next_unknown_count += 1
                    if next_unknown_count > unknown_max:
                        pruned = True
                        continue
                new_values = _replace_values(values, positions, after)
                if visited.add_if_new(new_values, linearized | pending.bit):
                    queue.append((new_values, linearized | pending.bit, next_unknown_count, _Path(path, pending, True)))
        return list(extended), pruned

    def _sample_configs(self, configs: list[Config]) -> list[tuple[State, tuple[int, ...]]]:
        """Select the configurations with the fewest linearized operations, for use in an explanation."""
        simplest = sorted(configs, key=_count_linearized)[:CONFIGS_SHOWN]
        return [
            (values, tuple(self._by_bit[bit].task_id for bit in _split_bits(linearized)))
            for values, linearized in simplest
        ]

    def _find_preceding(self, keys: set[Hashable]) -> tuple[int, ...]:
        tasks = self._tasks
        model = self._model
        matching = (
            task_id
            for task_id in reversed(self._linearized)
            if not keys.isdisjoint(model.keys(tasks[task_id].op, tasks[task_id].result))
        )
        return tuple(reversed([*islice(matching, PRECEDING_OPERATIONS_SHOWN)]))

    def _drop_dominated(self, configs: list[Config]) -> list[Config]:
        """Drop configurations that differ from another only by having linearized more unknown operations."""
        if len(configs) < 2:
            return configs
        used = 0
        for _, linearized in configs:
            used |= linearized
        visited = _VisitedSet([bit for bit in _split_bits(used) if self._by_bit[bit].result is None], self._budget)
        return [config for config in sorted(configs, key=_count_linearized) if visited.add_if_new(*config)]

    def _get_factor(self, key: Hashable) -> _Factor:
        factor = self._factors.get(key)
        if factor is None:
            factor = self._factors[key] = _Factor((key,), [((self._model.initial_value(key),), 0)], False)
        return factor

    def _join(self, keys: Iterable[Hashable]) -> _Factor:
        """Replace the factors that contain `keys` with their product, and return it."""
        factors = list({id(factor): factor for factor in map(self._get_factor, keys)}.values())
        if len(factors) == 1:
            return factors[0]
        factors.sort(key=_count_configs)
        joined: list[Config] = [((), 0)]
        pruned = False
        for factor in factors:
            pruned |= factor.pruned
            self._budget.consume(len(joined) * len(factor.configs))
            joined = [
                (values + factor_values, linearized | factor_mask)
                for values, linearized in joined
                for factor_values, factor_mask in factor.configs
            ]
            if len(joined) > self._limits.width:
                joined = sorted(joined, key=_count_linearized)[: self._limits.width]
                pruned = True
        product = _Factor(tuple(key for factor in factors for key in factor.keys), joined, pruned)
        for key in product.keys:
            self._factors[key] = product
        return product

    def _simplify(self, factor: _Factor, target: PendingOp[Op, Result]) -> None:
        """Retire operations that are linearized in every configuration, and split off keys with a known value."""
        in_all = -1
        in_any = 0
        for _, linearized in factor.configs:
            in_all &= linearized
            in_any |= linearized
        for bit in _split_bits(in_all & ~target.bit):
            self._retire(self._by_bit[bit])
        self._retire(target)  # The target is the last operation that all configurations have in common.
        factor.configs = [(values, linearized & ~in_all) for values, linearized in factor.configs]
        if len(factor.keys) == 1:
            return
        coupled_keys = {key for bit in _split_bits(in_any & ~in_all) for key in self._by_bit[bit].keys}
        first_values = factor.configs[0][0]
        retained = []
        for position, key in enumerate(factor.keys):
            if key in coupled_keys or any(values[position] != first_values[position] for values, _ in factor.configs):
                retained.append(position)
            else:
                self._factors[key] = _Factor((key,), [((first_values[position],), 0)], factor.pruned)
        if len(retained) < len(factor.keys):
            factor.configs = [
                (tuple([values[position] for position in retained]), linearized)
                for values, linearized in factor.configs
            ]
            factor.keys = tuple(factor.keys[position] for position in retained)

    def _retire(self, pending: PendingOp[Op, Result]) -> None:
        pending.is_retired = True
        self._linearized.append(pending.task_id)
        self._free_bits.append(pending.bit)
        for key in pending.keys:
            self._pending_by_key[key].remove(pending)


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


def _split_bits(mask: int) -> list[int]:
    """Return the set bits of a non-negative mask, lowest first."""
    bits = []
    while mask:
        low = mask & -mask
        bits.append(low)
        mask ^= low
    return bits


def _count_linearized(config: Config) -> int:
    return config[1].bit_count()


def _count_configs(factor: _Factor) -> int:
    return len(factor.configs)
