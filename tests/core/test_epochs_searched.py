"""Every reachable state of a small model of a change of members. [rules 32-38]

Nodes 0, 1 and 2 give way to 2 and 3. Rounds are left to the engines: a node votes once in a slot of its log, for any
value, and a majority for one value decides. A vote that was sent may arrive at any time, or never.
"""

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

import pytest

from paxos_twisted.core.standing import has_taken_over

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


def search(mutant: str) -> tuple[str, set[World]]:
    seen, open_ones = {World()}, [World()]
    while open_ones:
        world = open_ones.pop()
        if harm := harm_in(world):
            return harm, seen
        for node in range(len(world.disks)):
            for disk, sent in steps_of(world, str(node), mutant):
                disks = (*world.disks[:node], disk, *world.disks[node + 1 :])
                after = World(disks, world.sent | sent, max(world.answered, disk.applied, key=len))
                if after not in seen:
                    seen.add(after)
                    open_ones.append(after)
    return "", seen


def test_the_rules_hold_in_every_state() -> None:
    harm, seen = search("")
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
    assert search(mutant)[0] == harm
