"""Just-in-time linearization search over configurations that are factored by key.

**Just-in-time linearization** [Lowe 2017]. An operation need not be linearized before its response arrives. The search
therefore processes events in time order and keeps every configuration (a state, plus the set of pending operations
already linearized) that is consistent with the responses so far. When X returns, each configuration without X is
extended by sequences of pending operations that end in X (see `extension`). If no configuration remains, the history is
not linearizable.

**Factoring by key** [after Horn & Kroening 2015]. The set of configurations is stored as a product of factors over
disjoint keys. An operation that spans several factors joins them, and they split again once it is resolved. Uncertainty
about one key is therefore not multiplied by uncertainty about another.

**Pruning.** `SearchLimits` bounds the search, and a factor from which configurations were dropped is marked as pruned.
Running out of configurations proves a violation only if the factor was not pruned.
"""

from collections.abc import Hashable, Iterable, Sequence
from itertools import count, islice
from typing import NamedTuple

from paxos_twisted.apps.model import Model, OverwritingModel, RankedModel, State
from paxos_twisted.checker.configuration import Budget, Config, PendingOp, Task, VisitedSet
from paxos_twisted.checker.extension import Extension, Response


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


class _Factor:
    """The possible configurations of a set of keys, independent of all other keys."""

    __slots__ = ("configs", "keys", "pruned")

    def __init__(self, keys: tuple[Hashable, ...], configs: list[Config], pruned: bool) -> None:
        self.keys = keys
        self.configs = configs  # Never empty between events.
        self.pruned = pruned


class Search[Op, Result]:
    """A single pass over a history, driven by calls to `on_invoke` and `on_response` in time order."""

    def __init__(
        self, model: Model[Op, Result], tasks: Sequence[Task[Op, Result]], budget: Budget, limits: SearchLimits
    ) -> None:
        self._model = model
        self._rank = model.rank if isinstance(model, RankedModel) else None
        # A hidden segment is linearized later than it takes effect, which would break the order of the ranks.
        self._is_overwrite = model.is_overwrite if isinstance(model, OverwritingModel) and not self._rank else None
        self._time = 0  # The number of events so far.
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
        self._time += 1
        pending.invoked_at = self._time
        if self._is_overwrite is not None and len(keys) == 1:
            pending.known_steps = {}
            if self._is_overwrite(task.op, task.result):
                pending.overwrite = self._model.step((self._model.initial_value(keys[0]),), task.op, task.result)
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
        self._time += 1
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
            (value,), _, (cut,) = factor.configs[0]
            if cut > target.invoked_at:  # The target may also be hidden.
                return False
            factors.append(factor)
            state.append(value)
        self._budget.consume(1)
        after = self._model.step(tuple(state), target.op, target.result)
        if after is None:
            return False
        for factor, value in zip(factors, after, strict=True):
            factor.configs[0] = (value,), 0, (0,)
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
            response = Response(target, self._time, unknown_max, limits.nodes_max)
            extension = Extension(self._model, self._budget, factor.keys, relevant, response)
            extended = extension.extend(without_target)
            pruned |= extension.is_pruned
            if min_unknown is None and (with_target or extended):
                min_unknown = unknown_max
            if (
                not pruned
                or unknown_max >= limits.unknown_max
                or (min_unknown is not None and unknown_max >= min_unknown + limits.slack)
            ):
                break
        factor.pruned |= pruned
        configs = self._drop_dominated(self._clear_old_cuts([*with_target, *extended], factor.keys))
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

    def _sample_configs(self, configs: list[Config]) -> list[tuple[State, tuple[int, ...]]]:
        """Select the configurations with the fewest linearized operations, for use in an explanation."""
        simplest = sorted(configs, key=_count_linearized)[:CONFIGS_SHOWN]
        return [
            (values, tuple(self._by_bit[bit].task_id for bit in _split_bits(linearized)))
            for values, linearized, _ in simplest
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

    def _clear_old_cuts(self, configs: list[Config], keys: tuple[Hashable, ...]) -> list[Config]:
        """Reset the cuts that can no longer hide anything, because they would keep equal configurations apart."""
        if self._is_overwrite is None:
            return configs
        cuts_seen = {cuts for _, _, cuts in configs}
        cleared = {cuts: tuple(map(self._keep_cut, keys, cuts, strict=True)) for cuts in cuts_seen}
        return [(values, linearized, cleared[cuts]) for values, linearized, cuts in configs]

    def _keep_cut(self, key: Hashable, cut: int) -> int:
        is_needed = cut and any(
            pending.invoked_at < cut and pending.task_id in self._awaiting_response
            for pending in self._pending_by_key[key]
        )
        return cut if is_needed else 0

    def _drop_dominated(self, configs: list[Config]) -> list[Config]:
        """Drop configurations that differ from another only by having linearized more unknown operations."""
        if len(configs) < 2:
            return configs
        used = 0
        for _, linearized, _ in configs:
            used |= linearized
        visited = VisitedSet([bit for bit in _split_bits(used) if self._by_bit[bit].result is None], self._budget)
        return [config for config in sorted(configs, key=_count_linearized) if visited.add_if_new(*config)]

    def _get_factor(self, key: Hashable) -> _Factor:
        factor = self._factors.get(key)
        if factor is None:
            factor = self._factors[key] = _Factor((key,), [((self._model.initial_value(key),), 0, (0,))], False)
        return factor

    def _join(self, keys: Iterable[Hashable]) -> _Factor:
        """Replace the factors that contain `keys` with their product, and return it."""
        factors = list({id(factor): factor for factor in map(self._get_factor, keys)}.values())
        if len(factors) == 1:
            return factors[0]
        factors.sort(key=_count_configs)
        joined: list[Config] = [((), 0, ())]
        pruned = False
        for factor in factors:
            pruned |= factor.pruned
            self._budget.consume(len(joined) * len(factor.configs))
            joined = [
                (values + factor_values, linearized | factor_mask, cuts + factor_cuts)
                for values, linearized, cuts in joined
                for factor_values, factor_mask, factor_cuts in factor.configs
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
        for _, linearized, _ in factor.configs:
            in_all &= linearized
            in_any |= linearized
        for bit in _split_bits(in_all & ~target.bit):
            self._retire(self._by_bit[bit])
        self._retire(target)  # The target is the last operation that all configurations have in common.
        factor.configs = [(values, linearized & ~in_all, cuts) for values, linearized, cuts in factor.configs]
        if len(factor.keys) == 1:
            return
        coupled_keys = {key for bit in _split_bits(in_any & ~in_all) for key in self._by_bit[bit].keys}
        first_values, _, first_cuts = factor.configs[0]
        retained = []
        for position, key in enumerate(factor.keys):
            value = first_values[position]
            cut = first_cuts[position]
            if key in coupled_keys or any(
                values[position] != value or cuts[position] != cut for values, _, cuts in factor.configs
            ):
                retained.append(position)
            else:
                self._factors[key] = _Factor((key,), [((value,), 0, (cut,))], factor.pruned)
        if len(retained) < len(factor.keys):
            factor.configs = [
                (tuple([values[at] for at in retained]), linearized, tuple([cuts[at] for at in retained]))
                for values, linearized, cuts in factor.configs
            ]
            factor.keys = tuple(factor.keys[position] for position in retained)

    def _retire(self, pending: PendingOp[Op, Result]) -> None:
        pending.is_retired = True
        self._linearized.append(pending.task_id)
        self._free_bits.append(pending.bit)
        for key in pending.keys:
            self._pending_by_key[key].remove(pending)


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
