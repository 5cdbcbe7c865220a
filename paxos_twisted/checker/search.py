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
from typing import Generic, NamedTuple, TypeVar

from paxos_twisted.apps.model import Model, Op, Ranked, Result, State

Config = tuple[State, int]
"""The values of a factor's keys, and a bitmask of the pending operations that are already linearized."""


class Task(NamedTuple, Generic[Op, Result]):
    """An operation to linearize."""

    op: Op
    result: Result | None
    """The observed result, or None if the outcome is unknown."""
    origin: int
    """Index of the history operation that this task was derived from."""


class Level(NamedTuple):
    """Bounds beyond which the search is pruned."""

    slack: int
    """Number of unknown operations to try beyond the minimum that explains a response."""
    unseen_max: int
    """Maximum number of unknown operations to linearize for one response."""
    nodes_max: int
    """Maximum number of configurations to visit for one response."""
    width: int
    """Maximum number of configurations in a factor."""


CONFIGS_SHOWN = 4
"""Maximum number of configurations in an explanation."""

PLACED_SHOWN = 6
"""Maximum number of preceding operations in an explanation."""

UNBOUNDED = 2**62
COMPLETE = Level(UNBOUNDED, UNBOUNDED, UNBOUNDED, UNBOUNDED)
"""Limits for an exhaustive search."""


KEYS_A_STEP = 16
"""Number of keys that cost one extra step. This accounts for operations, such as listings, that access many keys."""


class BudgetExhausted(Exception):
    """The search has used up its step budget."""


class Budget:
    """A counter of remaining search steps, which serves as a deterministic time limit."""

    __slots__ = ("left",)

    def __init__(self, steps: int) -> None:
        self.left = steps

    def take(self, steps: int) -> None:
        """Deduct `steps` from the budget.

        Raises:
            BudgetExhaustedError: Fewer than `steps` steps remain.
        """
        self.left -= steps
        if self.left < 0:
            raise BudgetExhausted


class Open(Generic[Op, Result]):
    """An invoked operation that is not yet linearized in every configuration."""

    __slots__ = ("bit", "closed", "is_read", "keys", "number", "op", "rank", "result", "twin")

    def __init__(
        self, number: int, task: Task[Op, Result], keys: tuple[Hashable, ...], bit: int, is_read: bool
    ) -> None:
        self.number = number
        self.op = task.op
        self.result = task.result
        self.keys = keys
        self.bit = bit
        self.is_read = is_read
        self.closed = False
        """Whether the operation is linearized in every configuration."""
        self.rank: int | None = None
        """Position in the order required by a `RankedModel` model, or None if the operation is unranked."""
        self.twin: Open[Op, Result] | None = None
        """An identical unknown operation that was invoked earlier. By symmetry, that one is linearized first."""


class Dead(NamedTuple, Generic[Op, Result]):
    """A response that no configuration can explain, with context for reporting it."""

    number: int
    """Index of the task whose response cannot be explained."""
    cut: bool
    """Whether the search was pruned, in which case higher limits may still find a linearization."""
    keys: tuple[Hashable, ...]
    configs: Sequence[tuple[State, tuple[int, ...]]]
    """Up to `CONFIGS_SHOWN` final configurations: the values of `keys`, and the pending tasks linearized in each."""
    open: tuple[int, ...]
    """The concurrent tasks that were candidates to precede the failing task."""
    placed: tuple[int, ...]
    """The most recent tasks on `keys` that are linearized in every configuration, in approximate order."""


class _Seen:
    """A set of visited configurations, which also covers the configurations that they dominate."""

    __slots__ = ("_budget", "_met", "_unseen")

    def __init__(self, unseen_bits: list[int], budget: Budget) -> None:
        self._unseen = sum(unseen_bits)
        self._met: dict[Config, list[int]] = {}
        self._budget = budget

    def is_new(self, values: State, placed: int) -> bool:
        """Add a configuration and return True, unless a visited configuration equals or dominates it."""
        mine = placed & self._unseen
        kept = self._met.get((values, placed ^ mine))
        if kept is None:
            self._met[values, placed ^ mine] = [mine]
            return True
        self._budget.take(len(kept) >> 4)
        if any(other & mine == other for other in kept):
            return False
        kept.append(mine)
        return True


class _Factor:
    """The possible configurations of a set of keys, independent of all other keys."""

    __slots__ = ("configs", "cut", "keys")

    def __init__(self, keys: tuple[Hashable, ...], configs: list[Config], cut: bool) -> None:
        self.keys = keys
        self.configs = configs  # Never empty between events.
        self.cut = cut


_Found = TypeVar("_Found")


class _Path(NamedTuple, Generic[_Found]):
    """A linked list of the operations that led to a configuration, most recent first."""

    before: "_Path[_Found] | None"
    placed: _Found
    changed: bool


class Search(Generic[Op, Result]):
    """A single pass over a history, driven by calls to `on_invoke` and `on_response` in time order."""

    def __init__(
        self, model: Model[Op, Result], tasks: Sequence[Task[Op, Result]], budget: Budget, level: Level
    ) -> None:
        self._model = model
        self._rank = model.rank if isinstance(model, Ranked) else None
        self._tasks = tasks
        self._budget = budget
        self._level = level
        self._factors: dict[Hashable, _Factor] = {}
        self._open_at: dict[Hashable, list[Open[Op, Result]]] = {}
        self._open: dict[int, Open[Op, Result]] = {}
        self._by_bit: dict[int, Open[Op, Result]] = {}
        self._free_bits: list[int] = []
        self._placed: list[int] = []

    def run(self, events: Sequence[int]) -> Dead[Op, Result] | None:
        """Process all events, and return None if a linearization exists.

        Args:
            events: The events in time order, as i for the invocation of task i and ~i for its response.

        Raises:
            BudgetExhaustedError: The budget ran out before the search finished.
        """
        for event in events:
            if event >= 0:
                self.call(event)
            elif (dead := self.answer(~event)) is not None:
                return dead
        return None

    def call(self, number: int) -> None:
        """Mark a task as pending, so that it can be linearized from now on."""
        task = self._tasks[number]
        unseen = task.result is None
        is_read = self._model.is_read(task.op, task.result)
        if unseen and is_read:
            return
        keys = self._model.keys(task.op, task.result)
        bit = self._free_bits.pop() if self._free_bits else 1 << len(self._by_bit)
        opened = Open(number, task, keys, bit, is_read)
        self._by_bit[bit] = opened
        if unseen:
            for other in self._open_at.get(keys[0], ()):
                if other.result is None and other.op == task.op:
                    opened.twin = other
        else:
            self._open[number] = opened
            if self._rank is not None:
                opened.rank = self._rank(task.op, task.result)
        for key in keys:
            self._open_at.setdefault(key, []).append(opened)

    def answer(self, number: int) -> Dead[Op, Result] | None:
        """Linearize a task that has returned. Return a `DeadEnd` if that is impossible, otherwise None."""
        target = self._open.pop(number)
        if target.closed:
            return None
        if self._answer_alone(target):
            return None
        return self._answer_among(target)

    def _answer_alone(self, target: Open[Op, Result]) -> bool:
        """Linearize `target` if its keys have unambiguous values and no other pending operations.

        Returns:
            True on success, or False if the full search is required.
        """
        factors = []
        state = []
        for key in target.keys:
            factor = self._factor(key)
            if len(self._open_at[key]) > 1 or len(factor.keys) > 1 or len(factor.configs) > 1:
                return False
            factors.append(factor)
            state.append(factor.configs[0][0][0])
        self._budget.take(1)
        after = self._model.step(tuple(state), target.op, target.result)
        if after is None:
            return False
        for factor, value in zip(factors, after, strict=True):
            factor.configs[0] = ((value,), 0)
        self._close(target)
        return True

    def _answer_among(self, target: Open[Op, Result]) -> Dead[Op, Result] | None:
        level = self._level
        first: int | None = None
        for unseen in [UNBOUNDED] if level.slack == UNBOUNDED else count():
            relevant, keys, cut = self._relevant(target, unseen)
            factor = self._join(keys)
            done = [config for config in factor.configs if config[1] & target.bit]
            todo = [config for config in factor.configs if not config[1] & target.bit]
            found, more = self._extend(factor, todo, relevant, target, unseen)
            cut |= more
            if first is None and (done or found):
                first = unseen
            if not cut or unseen >= level.unseen_max or (first is not None and unseen >= first + level.slack):
                break
        factor.cut |= cut
        configs = self._fewest_unseen([*done, *found])
        if not configs:
            tried = tuple(opened.number for opened in relevant if opened is not target)
            last = self._last_placed(set(factor.keys))
            return Dead(target.number, factor.cut, factor.keys, self._shown(factor.configs), tried, last)
        if len(configs) > level.width:
            configs = sorted(configs, key=_placed_count)[: level.width]
            factor.cut = True
        factor.configs = configs
        self._settle(factor, target)
        return None

    def _relevant(
        self, target: Open[Op, Result], unseen: int
    ) -> tuple[list[Open[Op, Result]], dict[Hashable, None], bool]:
        """Find the pending operations that share keys with `target`, directly or transitively.

        Returns:
            The operations in task order, their keys (a dict used as an ordered set), and whether any operation was
            skipped because reaching it takes more than `unknown_max` unknown operations.
        """
        keys = dict.fromkeys(target.keys)
        found = {target.number: target}
        edge = list(target.keys)
        hops = 0
        beyond: dict[int, Open[Op, Result]] = {}
        while True:
            while edge:
                for opened in self._open_at[edge.pop()]:
                    if opened.number in found:
                        continue
                    if opened.result is None:
                        beyond[opened.number] = opened
                        continue
                    found[opened.number] = opened
                    edge += [key for key in opened.keys if key not in keys]
                    keys |= dict.fromkeys(opened.keys)
            for number in found:
                beyond.pop(number, None)
            if not beyond or hops >= unseen:
                break
            hops += 1
            found |= beyond
            for opened in beyond.values():
                edge += [key for key in opened.keys if key not in keys]
                keys |= dict.fromkeys(opened.keys)
            beyond = {}
        return [found[number] for number in sorted(found)], keys, bool(beyond)

    def _extend(
        self,
        factor: _Factor,
        configs: list[Config],
        relevant: list[Open[Op, Result]],
        target: Open[Op, Result],
        unseen_max: int,
    ) -> tuple[list[Config], bool]:
        """Extend `configs` by sequences of pending operations that end in `target`.

        Returns:
            The resulting configurations, and whether the search was pruned.
        """
        step, budget, nodes_max = self._model.step, self._budget, self._level.nodes_max
        index = {key: at for at, key in enumerate(factor.keys)}
        earlier = _earlier(relevant)
        moves = [
            (opened, tuple(index[key] for key in opened.keys), earlier.get(opened.number, 0)) for opened in relevant
        ]
        cost = sum(1 + len(places) // KEYS_A_STEP for _, places, _ in moves)
        cost_of_new = len(factor.keys) // KEYS_A_STEP
        queue: deque[tuple[State, int, int, _Path[Open[Op, Result]] | None]] = deque(
            (values, placed, 0, None) for values, placed in configs
        )
        found: dict[Config, None] = {}
        seen = _Seen([opened.bit for opened in relevant if opened.result is None], budget)
        for values, placed in configs:
            seen.is_new(values, placed)
        cut = False
        nodes = 0
        while queue:
            nodes += 1
            if nodes > nodes_max:
                return list(found), True
            values, placed, unseen, path = queue.popleft()
            budget.take(cost)
            changes = []
            at_first = placed
            for opened, places, first in moves:
                if placed & opened.bit or placed & first != first:
                    continue
                before = tuple([values[place] for place in places])
                after = step(before, opened.op, opened.result)
                if after is None:
                    continue
                if opened.is_read and after == before:
                    placed |= opened.bit
                    path = _Path(path, opened, False)
                elif opened.result is not None or after != before:
                    changes.append((opened, places, after))
            if placed & target.bit:
                if _leads_to(path, target):
                    found[values, placed] = None
                continue
            if placed != at_first and not seen.is_new(values, placed):
                continue
            budget.take(cost_of_new * len(changes))
            for opened, places, after in changes:
                if opened is target:
                    if _leads_to(path, target):
                        found[_changed(values, places, after), placed | target.bit] = None
                    continue
                more = unseen
                if opened.result is None:
                    twin = opened.twin
                    if twin is not None and not twin.closed and not placed & twin.bit:
                        continue
                    more += 1
                    if more > unseen_max:
                        cut = True
                        continue
                new = _changed(values, places, after)
                if seen.is_new(new, placed | opened.bit):
                    queue.append((new, placed | opened.bit, more, _Path(path, opened, True)))
        return list(found), cut

    def _shown(self, configs: list[Config]) -> list[tuple[State, tuple[int, ...]]]:
        """Select the configurations with the fewest linearized operations, for use in an explanation."""
        simplest = sorted(configs, key=_placed_count)[:CONFIGS_SHOWN]
        return [(values, tuple(self._by_bit[bit].number for bit in _bits(placed))) for values, placed in simplest]

    def _last_placed(self, keys: set[Hashable]) -> tuple[int, ...]:
        tasks, model = self._tasks, self._model
        touching = (
            number
            for number in reversed(self._placed)
            if not keys.isdisjoint(model.keys(tasks[number].op, tasks[number].result))
        )
        return tuple(reversed([*islice(touching, PLACED_SHOWN)]))

    def _fewest_unseen(self, configs: list[Config]) -> list[Config]:
        """Drop configurations that differ from another only by having linearized more unknown operations."""
        if len(configs) < 2:
            return configs
        used = 0
        for _, placed in configs:
            used |= placed
        seen = _Seen([bit for bit in _bits(used) if self._by_bit[bit].result is None], self._budget)
        return [config for config in sorted(configs, key=_placed_count) if seen.is_new(*config)]

    def _factor(self, key: Hashable) -> _Factor:
        factor = self._factors.get(key)
        if factor is None:
            factor = self._factors[key] = _Factor((key,), [((self._model.initial(key),), 0)], False)
        return factor

    def _join(self, keys: Iterable[Hashable]) -> _Factor:
        """Replace the factors that contain `keys` with their product, and return it."""
        factors = list({id(factor): factor for factor in map(self._factor, keys)}.values())
        if len(factors) == 1:
            return factors[0]
        factors.sort(key=_size)
        joined: list[Config] = [((), 0)]
        cut = False
        for factor in factors:
            cut |= factor.cut
            self._budget.take(len(joined) * len(factor.configs))
            joined = [(values + more, placed | also) for values, placed in joined for more, also in factor.configs]
            if len(joined) > self._level.width:
                joined = sorted(joined, key=_placed_count)[: self._level.width]
                cut = True
        whole = _Factor(tuple(key for factor in factors for key in factor.keys), joined, cut)
        for key in whole.keys:
            self._factors[key] = whole
        return whole

    def _settle(self, factor: _Factor, target: Open[Op, Result]) -> None:
        """Retire operations that are linearized in every configuration, and split off keys with a known value."""
        always = -1
        ever = 0
        for _, placed in factor.configs:
            always &= placed
            ever |= placed
        for bit in _bits(always & ~target.bit):
            self._close(self._by_bit[bit])
        self._close(target)  # The target is the last operation that all configurations have in common.
        factor.configs = [(values, placed & ~always) for values, placed in factor.configs]
        if len(factor.keys) == 1:
            return
        tied = {key for bit in _bits(ever & ~always) for key in self._by_bit[bit].keys}
        first = factor.configs[0][0]
        stay = []
        for at, key in enumerate(factor.keys):
            if key in tied or any(values[at] != first[at] for values, _ in factor.configs):
                stay.append(at)
            else:
                self._factors[key] = _Factor((key,), [((first[at],), 0)], factor.cut)
        if len(stay) < len(factor.keys):
            factor.configs = [(tuple([values[at] for at in stay]), placed) for values, placed in factor.configs]
            factor.keys = tuple(factor.keys[at] for at in stay)

    def _close(self, opened: Open[Op, Result]) -> None:
        opened.closed = True
        self._placed.append(opened.number)
        self._free_bits.append(opened.bit)
        for key in opened.keys:
            self._open_at[key].remove(opened)


def _earlier(opened: Iterable[Open[Op, Result]]) -> dict[int, int]:
    """Map each ranked task to the bit of its predecessor on the same key, or to 0 if it has none."""
    earlier: dict[int, int] = {}
    last: dict[Hashable, int] = {}
    for _, number, each in sorted((each.rank, each.number, each) for each in opened if each.rank is not None):
        earlier[number] = last.get(each.keys[0], 0)
        last[each.keys[0]] = each.bit
    return earlier


def _leads_to(path: "_Path[Open[Op, Result]] | None", target: Open[Op, Result]) -> bool:
    """Return whether every write on `path` is linked to `target` by shared keys, so that none can be postponed."""
    keys = set(target.keys)
    while path is not None:
        opened = path.placed
        if opened is not target:
            if not keys.isdisjoint(opened.keys):
                keys.update(opened.keys)
            elif path.changed:
                return False
        path = path.before
    return True


def _changed(values: State, places: tuple[int, ...], after: State) -> State:
    if len(values) == len(places) == 1:
        return after
    new = list(values)
    for place, value in zip(places, after, strict=True):
        new[place] = value
    return tuple(new)


def _bits(mask: int) -> list[int]:
    """Return the set bits of a non-negative mask, lowest first."""
    bits = []
    while mask:
        low = mask & -mask
        bits.append(low)
        mask ^= low
    return bits


def _placed_count(config: Config) -> int:
    return config[1].bit_count()


def _size(factor: _Factor) -> int:
    return len(factor.configs)
