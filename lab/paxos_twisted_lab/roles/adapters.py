"""Adapters that run custom roles inside the Multi-Paxos engine.

The engine works on runs of slots, and reads its roles' state to persist and compact it. A custom role sees one slot per
message, and its state is private. Each adapter therefore extends the built-in role for its bookkeeping, and leaves
every choice to the custom one. It corrects nothing: the node acts on a result, or stops with a `RoleError`.

Custom roles use the engine's own message classes. The built-in roles therefore satisfy the student's interface, and
supply the expected results without a second implementation. A custom acceptor recovers by replaying its votes, so it
needs no methods to save or compact its state.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import groupby, pairwise
from operator import attrgetter
from typing import Any, Final

from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import NO_NODE, NO_ROUND, NodeId, Round, Slot
from paxos_twisted.consensus.multipaxos import (
    NOOP,
    Accept,
    Acceptor,
    Decision,
    Learn,
    Learner,
    Prepare,
    Promise,
    Proposer,
    Vote,
    replica,
    restore,
)
from paxos_twisted.consensus.multipaxos.thrifty import merge_accepts
from paxos_twisted.protocol.command import is_valid_run, split_run
from paxos_twisted_lab.roles.loader import CustomRole, abbreviate, split_accept

SLOTS_PER_LEARNER: Final = 4096
"""The number of slots that share a custom learner. It is discarded once they are decided, which bounds its memory."""

VALUE_RULE: Final = "each value must be `NOOP` or come unchanged from a message"


def install(roles: Iterable[CustomRole], set_attribute: Callable[[Any, str, Any], None]) -> None:
    """Make all engines that this process creates use `roles`. `set_attribute` works like `setattr`."""
    adapters: dict[type, tuple[Any, type]] = {
        Acceptor: (restore, AcceptorAdapter),
        Proposer: (replica, ProposerAdapter),
        Learner: (replica, LearnerAdapter),
    }
    for role in roles:
        module, adapter = adapters[role.built_in]
        set_attribute(module, role.built_in.__name__, partial(adapter, role))


class AcceptorAdapter(Acceptor):
    """An acceptor whose durable state consists of the promises and votes that a custom acceptor has returned."""

    def __init__(self, role: CustomRole, node: NodeId) -> None:
        super().__init__(node)
        self._role = role
        self._instance: Any = None

    def handle_prepare(self, prepare: Prepare) -> Promise | None:
        if self.corrupt_slots.overlaps(prepare.slot, self.corrupt_slots.last + 1):
            return None
        (promise,) = self._role.handle(self._recover(), [prepare])
        reject = partial(self._role.reject, prepare, promise)
        if promise is None:
            if prepare.sender == self.node:  # The engine has no other way to persist the round that it will use.
                raise reject("this is the highest round so far")
            return None
        header = (prepare.sender, self.node, prepare.crnd)
        if type(promise) is not Promise or (promise.to, promise.sender, promise.rnd) != header:
            raise reject("it must return None or Promise(to={}, sender={}, rnd={}, votes=…)".format(*header))
        if not _is_list_of(Vote, promise.votes) or not all(_is_index(vote.vrnd) for vote in promise.votes):
            raise reject("`votes` must be a list of Vote, with slots and rounds from 0 upward")
        if not all(_is_value(vote.vval) for vote in promise.votes):
            raise reject(VALUE_RULE)
        self.rnd = promise.rnd
        return Promise(*header, tuple(_merge_votes(select_last_votes(promise.votes, prepare.slot))), self.first)

    def handle_accept(self, accept: Accept) -> Learn | None:
        accepts = [single for single in split_accept(accept) if single.slot >= self.first]
        learns = self._role.handle(self._recover(), accepts)
        if all(learn is None for learn in learns):
            return None
        for single, learn in zip(accepts, learns, strict=True):
            if learn is None:
                raise self._role.reject(single, learn, "it voted in a neighboring slot of the same round")
            if learn != (vote := Learn(self.node, single.slot, single.rnd, single.values)):
                raise self._role.reject(single, learn, f"it must return None or {abbreviate(vote)}")
        self.rnd = accept.rnd  # The vote counts even if it breaks a promise.
        return super().handle_accept(accept)

    def truncate(self, first: Slot) -> None:
        if first > self.first:
            self._instance = None
        super().truncate(first)

    def _recover(self) -> Any:
        """Return the custom acceptor. After a restart or compaction, replay the retained state into a new one."""
        if self._instance is None:
            votes = sorted(_split_votes(self.votes), key=attrgetter("vrnd"))
            messages: list[Any] = [Accept(self.node, vote.slot, vote.vrnd, vote.vval) for vote in votes]
            if self.rnd > (votes[-1].vrnd if votes else NO_ROUND):
                messages.append(Prepare(self.node, max(self.votes.stop, self.first), self.rnd))
            self._instance = self._role.create(self.node)
            self._role.handle(self._instance, messages)
        return self._instance


class ProposerAdapter(Proposer):
    """A proposer that starts phase 2 when a custom proposer says so, with the Accepts that it returns."""

    def __init__(self, role: CustomRole, node: NodeId, nodes: int, adu: Slot, **options: Any) -> None:
        super().__init__(node, nodes, adu, **options)
        self._role = role
        self._nodes = nodes
        self._instance: Any = None
        self._prepared_adu = adu

    def prepare(self) -> Prepare:
        self._instance = self._role.create(self.node, self._nodes, self.adu, crnd=self.crnd)
        self._prepared_adu = self.adu
        return super().prepare()

    def handle_promise(self, promise: Promise) -> list[Accept] | None:
        if promise.first > self.adu + 1:  # The custom proposer would mistake compacted slots for empty ones.
            return None
        if promise.rnd == self.crnd:
            self.promises.setdefault(promise.sender, promise)  # The web UI shows them.
        promise = Promise(promise.to, promise.sender, promise.rnd, tuple(_split_votes(promise.votes)))
        (accepts,) = self._role.handle(self._instance, [promise])
        if accepts is None:
            return None
        reject = partial(self._role.reject, promise, accepts)
        if not _is_list_of(Accept, accepts):
            raise reject("it must return None or a list of Accept, with slots from 0 upward")
        if any(accept != Accept(self.node, accept.slot, self.crnd, accept.values) for accept in accepts):
            raise reject(f"each item must be Accept(sender={self.node}, slot=…, rnd={self.crnd}, values=…)")
        if any(low >= high for low, high in pairwise([self._prepared_adu, *(accept.slot for accept in accepts)])):
            raise reject(f"the slots must increase, and be higher than adu={self._prepared_adu}")
        if not all(_is_value(accept.values) for accept in accepts):
            raise reject(VALUE_RULE)
        undecided = [accept for accept in accepts if accept.slot > self.adu]  # The node may have caught up since.
        self.noops_bound = sum(accept.values == NOOP for accept in undecided)
        self._start_phase2(undecided)
        return undecided


class LearnerAdapter(Learner):
    """A learner that leaves all counting to a custom learner. Its own tallies only hold the proposed values.

    Votes go only to the leader, so followers apply what the leader's custom learner has decided.
    """

    def __init__(self, role: CustomRole, node: NodeId, nodes: int) -> None:
        super().__init__(node, nodes)
        self._role = role
        self._nodes = nodes
        self._instances: dict[Slot, Any] = {}  # By first slot.

    def handle_learn(self, learn: Learn) -> list[Decision] | None:
        if learn.values is not None:
            self.handle_accept(Accept(NO_NODE, learn.slot, learn.rnd, learn.values, learn.count))
        learns = [
            Learn(learn.sender, slot, learn.rnd, value)
            for tally in self.tallies.slice(learn.slot, learn.slot + learn.count)
            if tally.rnd == learn.rnd and tally.values is not None
            for slot, value in enumerate(split_run(tally.values, tally.count), tally.slot)
        ]
        decisions = [Decision(run.vval, run.slot, run.count, run.vrnd) for run in _merge_votes(self._decide(learns))]
        for decision in decisions:
            self.handle_decided(decision.slot, decision.count, decision.value)
        return decisions or None

    def _decide(self, learns: Iterable[Learn]) -> Iterator[Vote]:
        """Yield the slot, round and value of each decision."""
        for first, group in groupby(learns, lambda learn: learn.slot - learn.slot % SLOTS_PER_LEARNER):
            messages = list(group)
            for learn, decision in zip(messages, self._role.handle(self._get_instance(first), messages), strict=True):
                if decision is None:
                    continue
                if type(decision) is not Decision or decision.slot != learn.slot:
                    reason = f"it must return None or Decision(value=…, slot={learn.slot})"
                    raise self._role.reject(learn, decision, reason)
                if not _is_value(decision.value):
                    raise self._role.reject(learn, decision, VALUE_RULE)
                rnd: Round = learn.rnd if decision.value == learn.values else NO_ROUND
                yield Vote(learn.slot, rnd, decision.value)

    def _get_instance(self, first: Slot) -> Any:
        if first not in self._instances:
            self._instances = {
                start: instance
                for start, instance in self._instances.items()
                if self.decided.missing(start, start + SLOTS_PER_LEARNER)
            }
            self._instances[first] = self._role.create(self.node, self._nodes)
        return self._instances[first]


def select_last_votes(votes: Iterable[Vote], first: Slot) -> list[Vote]:
    """Return the votes that matter to a proposer: that with the highest `vrnd` in each slot from `first`, in order."""
    last = {vote.slot: vote for vote in sorted(votes, key=attrgetter("slot", "vrnd")) if vote.slot >= first}
    return list(last.values())


def _split_votes(votes: Iterable[Vote]) -> Iterator[Vote]:
    for vote in votes:
        for slot, value in enumerate(split_run(vote.vval, vote.count), vote.slot):
            yield Vote(slot, vote.vrnd, value)


def _merge_votes(votes: Iterable[Vote]) -> Iterator[Vote]:
    for vrnd, group in groupby(votes, attrgetter("vrnd")):
        for run in merge_accepts((Accept(NO_NODE, vote.slot, vrnd, vote.vval) for vote in group), LIMITS.run_bytes):
            yield Vote(run.slot, vrnd, run.values, run.count)


def _is_list_of(kind: type[Vote | Accept], items: Any) -> bool:
    return isinstance(items, list | tuple) and all(type(item) is kind and _is_index(item.slot) for item in items)


def _is_index(number: Any) -> bool:
    return type(number) is int and number >= 0


def _is_value(value: Any) -> bool:
    return type(value) is bytes and is_valid_run(value, 1)
