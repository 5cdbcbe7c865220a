"""Every reachable state of two small models of a change of members. [rules 32-38]

In both, a message that was sent may arrive at any time, again and again, or never.
"""

from collections.abc import Callable, Iterator
from itertools import combinations, product
from typing import NamedTuple, TypeVar

import pytest

from paxos_twisted.common.types import NO_ROUND
from paxos_twisted.consensus.node_metadata import has_taken_over

State = TypeVar("State")


def search(
    first: State, after: Callable[[State, str], Iterator[State]], harm_in: Callable[[State], str], mutant: str
) -> tuple[str, set[State]]:
    """The first harm that is found, if any, and the states that were seen."""
    seen, open_ones = {first}, [first]
    while open_ones:
        state = open_ones.pop()
        if harm := harm_in(state):
            return harm, seen
        for new in after(state, mutant):
            if new not in seen:
                seen.add(new)
                open_ones.append(new)
    return "", seen


# The seal. Nodes 0, 1 and 2 give way to 2 and 3. Rounds are left out: a node votes once in a slot of its log, for any
# value, and a majority for one value decides.

MEMBERS = "012", "23"
VALUES = "aS", "b"
"""Of each epoch. S is the seal."""
SLOTS = 2


class Disk(NamedTuple):
    epoch: int = 0
    applied: str = ""
    votes: frozenset[tuple[int, str]] = frozenset()


ERASED = Disk(-1)


class World(NamedTuple):
    disks: tuple[Disk, ...] = (Disk(),) * 4
    sent: frozenset[tuple[int, int, str, str]] = frozenset()
    """Epoch, slot, value and node of each vote."""
    answered: str = ""


def steps_of(world: World, node: str, mutant: str) -> Iterator[tuple[Disk, set[tuple[int, int, str, str]]]]:
    """What the disk of a node can become, and the vote that it sends then."""
    disk = world.disks[int(node)]
    if disk == ERASED:
        if mutant == "id-is-enough":
            yield Disk(), set()
        return
    for epoch in {disk.epoch, 0} if mutant == "epochs-mixed" else {disk.epoch}:
        if node in MEMBERS[epoch] or mutant == "learner-votes":
            free = set(range(len(disk.applied) if epoch else 0, SLOTS)) - {slot for slot, _ in disk.votes}
            for slot, value in product(free, VALUES[epoch]):
                yield disk._replace(votes=disk.votes | {(slot, value)}), {(epoch, slot, value, node)}
    for value in VALUES[disk.epoch]:
        voters = sum(vote[:3] == (disk.epoch, len(disk.applied), value) for vote in world.sent)
        if voters > len(MEMBERS[disk.epoch]) // 2:
            if value == "S":
                yield Disk(1, disk.applied + value), set()
            if value != "S" or mutant == "behind-a-seal":
                yield disk._replace(applied=disk.applied + value), set()
    if node in MEMBERS[1] and not disk.epoch:  # it fetches the state
        yield from ((Disk(1, other.applied), set()) for other in world.disks if other.epoch == 1)
    arrived = [str(other) for other, one in enumerate(world.disks) if one.epoch == 1]
    if node not in MEMBERS[1] and (has_taken_over(MEMBERS[1], arrived) or (mutant == "leaves-at-once" and arrived)):
        yield ERASED, set()


def harm_in(world: World) -> str:
    if not all(world.answered.startswith(disk.applied) for disk in world.disks):
        return "AGR"
    kept = {entry for disk in world.disks for entry in (*enumerate(disk.applied), *disk.votes)}
    return "" if kept.issuperset(enumerate(world.answered)) else "DUR"


def worlds_after(world: World, mutant: str) -> Iterator[World]:
    for node in range(len(world.disks)):
        for disk, sent in steps_of(world, str(node), mutant):
            disks = (*world.disks[:node], disk, *world.disks[node + 1 :])
            yield World(disks, world.sent | sent, max(world.answered, disk.applied, key=len))


def test_the_rules_hold_in_every_state() -> None:
    harm, seen = search(World(), worlds_after, harm_in, "")
    assert not harm
    assert {world.answered for world in seen if world.disks[:2] == (ERASED, ERASED)} >= {"Sb", "aS"}


@pytest.mark.parametrize(
    ("mutant", "harm"),
    [
        ("behind-a-seal", "AGR"),
        ("epochs-mixed", "AGR"),
        ("learner-votes", "AGR"),
        ("id-is-enough", "AGR"),
        ("leaves-at-once", "DUR"),
    ],
)
def test_each_rule_is_needed(mutant: str, harm: str) -> None:
    assert search(World(), worlds_after, harm_in, mutant)[0] == harm


# The first leader, in one slot of the next log. The seal names node 1. Nodes 0 and 1 may each campaign once, at any
# time. As in the engine, the first round of a node is its id, and a campaign has a higher one.

NODES = 3
NAMED = 1
CAMPAIGNS = {0: NODES, 1: NODES + 1}

Vote = tuple[int, str]
"""A round and a value."""


class Node(NamedTuple):
    rnd: int = NO_ROUND
    vote: Vote = NO_ROUND, ""
    role: str = ""
    """Named, or a candidate. Only this is not on the disk."""


class Log(NamedTuple):
    nodes: tuple[Node, ...]
    promises: frozenset[tuple[int, int, Vote]] = frozenset()
    """Round, node and its last vote. The promise of a candidate is also its prepare."""
    accepts: frozenset[Vote] = frozenset()
    learns: frozenset[tuple[Vote, int]] = frozenset()


def moves_of(log: Log, me: int, mutant: str) -> Iterator[tuple[Node, Log]]:
    """What a node can become, and the log with what it sends then."""
    node, crnd = log.nodes[me], CAMPAIGNS.get(me, NO_ROUND)

    def proposals(rnd: int, values: str) -> Iterator[tuple[Node, Log]]:
        return ((node._replace(role=""), log._replace(accepts=log.accepts | {(rnd, value)})) for value in values)

    yield node._replace(role="named" if mutant == "first-round-again" and me == NAMED else ""), log  # a restart
    if node.role == "named" and node.rnd == NO_ROUND:
        yield from proposals(crnd if mutant == "first-round-not-lowest" else me, "ab")
    for rnd in {crnd, *(rnd for rnd, _, _ in log.promises)}:
        if rnd > node.rnd:
            promised = Node(rnd, node.vote, "candidate" if rnd == crnd else "")
            yield promised, log._replace(promises=log.promises | {(rnd, me, node.vote)})
    if node.role == "candidate":
        for votes in combinations([vote for rnd, _, vote in log.promises if rnd == crnd], NODES // 2 + 1):
            yield from proposals(crnd, max(votes)[1] or "ab")
    for vote in log.accepts:
        if node.rnd <= vote[0] != node.vote[0]:
            yield node._replace(rnd=vote[0], vote=vote), log._replace(learns=log.learns | {(vote, me)})


def logs_after(log: Log, mutant: str) -> Iterator[Log]:
    for me in range(NODES):
        for node, new in moves_of(log, me, mutant):
            yield new._replace(nodes=(*log.nodes[:me], node, *log.nodes[me + 1 :]))


def decided_in(log: Log) -> set[Vote]:
    return {vote for vote in log.accepts if sum(vote == cast for cast, _ in log.learns) > NODES // 2}


def search_first_leader(mutant: str) -> tuple[str, set[Log]]:
    named = (NAMED, 2) if mutant == "two-are-named" else (NAMED,)
    first = Log(tuple(Node(role="named" if me in named else "") for me in range(NODES)))
    return search(first, logs_after, lambda log: "AGR" * (len({value for _, value in decided_in(log)}) > 1), mutant)


def test_the_first_leader_needs_no_phase1() -> None:
    harm, seen = search_first_leader("")
    assert not harm
    assert any(decided_in(log) and not log.promises for log in seen)
    assert any(len(decided_in(log)) == 1 + len(CAMPAIGNS) for log in seen)


@pytest.mark.parametrize("mutant", ["first-round-again", "two-are-named", "first-round-not-lowest"])
def test_each_condition_of_the_first_leader_is_needed(mutant: str) -> None:
    assert search_first_leader(mutant)[0] == "AGR"
