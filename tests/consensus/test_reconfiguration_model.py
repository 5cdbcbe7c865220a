"""Exhaustive model checks of two small models of reconfiguration [rules 32-38].

In both models, messages can be delayed, duplicated or lost.
"""

from collections.abc import Callable, Iterator
from itertools import combinations, product
from typing import NamedTuple

import pytest

from paxos_twisted.common.types import NO_ROUND
from paxos_twisted.consensus.node_metadata import has_quorum_joined

pytestmark = pytest.mark.stage("checks")


def search[State](
    initial: State,
    successors: Callable[[State, str], Iterator[State]],
    find_violation: Callable[[State], str],
    mutant: str,
) -> tuple[str, set[State]]:
    """Explore all reachable states and return the first violation (or "") and the visited states."""
    seen, frontier = {initial}, [initial]
    while frontier:
        state = frontier.pop()
        if violation := find_violation(state):
            return violation, seen
        for successor in successors(state, mutant):
            if successor not in seen:
                seen.add(successor)
                frontier.append(successor)
    return "", seen


# Model 1: the membership changes from nodes 0, 1 and 2 to nodes 2 and 3. There are no rounds. A node votes once per
# slot of its log, for any value, and a majority for one value decides it.

MEMBERS = "012", "23"
VALUES = "aS", "b"
"""The values that can be proposed in each epoch. S is the reconfiguration command."""
SLOTS = 2


class Disk(NamedTuple):
    epoch: int = 0
    applied: str = ""
    votes: frozenset[tuple[int, str]] = frozenset()


ERASED = Disk(-1)


class ClusterState(NamedTuple):
    disks: tuple[Disk, ...] = (Disk(),) * 4
    sent: frozenset[tuple[int, int, str, str]] = frozenset()
    """The `(epoch, slot, value, node)` of each vote."""
    acknowledged: str = ""


def node_transitions(
    state: ClusterState, node: str, mutant: str
) -> Iterator[tuple[Disk, set[tuple[int, int, str, str]]]]:
    """Yield each possible next state of a node's disk, with the votes that the node sends."""
    disk = state.disks[int(node)]
    if disk == ERASED:
        if mutant == "storage-id-unchecked":
            yield Disk(), set()
        return
    for epoch in {disk.epoch, 0} if mutant == "epochs-mixed" else {disk.epoch}:
        if node in MEMBERS[epoch] or mutant == "learner-votes":
            free_slots = set(range(len(disk.applied) if epoch else 0, SLOTS)) - {slot for slot, _ in disk.votes}
            for slot, value in product(free_slots, VALUES[epoch]):
                yield disk._replace(votes=disk.votes | {(slot, value)}), {(epoch, slot, value, node)}
    for value in VALUES[disk.epoch]:
        voters = sum(vote[:3] == (disk.epoch, len(disk.applied), value) for vote in state.sent)
        if voters > len(MEMBERS[disk.epoch]) // 2:
            if value == "S":
                yield Disk(1, disk.applied + value), set()
            if value != "S" or mutant == "apply-after-reconfiguration":
                yield disk._replace(applied=disk.applied + value), set()
    if node in MEMBERS[1] and not disk.epoch:  # Fetch the state from a peer.
        yield from ((Disk(1, other.applied), set()) for other in state.disks if other.epoch == 1)
    joined = [str(other) for other, other_disk in enumerate(state.disks) if other_disk.epoch == 1]
    if node not in MEMBERS[1] and (
        has_quorum_joined(MEMBERS[1], joined) or (mutant == "removed-node-erased-early" and joined)
    ):
        yield ERASED, set()


def find_violation(state: ClusterState) -> str:
    if not all(state.acknowledged.startswith(disk.applied) for disk in state.disks):
        return "agreement"
    stored = {entry for disk in state.disks for entry in (*enumerate(disk.applied), *disk.votes)}
    return "" if stored.issuperset(enumerate(state.acknowledged)) else "durability"


def cluster_successors(state: ClusterState, mutant: str) -> Iterator[ClusterState]:
    for node in range(len(state.disks)):
        for disk, sent in node_transitions(state, str(node), mutant):
            disks = (*state.disks[:node], disk, *state.disks[node + 1 :])
            yield ClusterState(disks, state.sent | sent, max(state.acknowledged, disk.applied, key=len))


def test_reconfiguration_is_safe_in_every_state() -> None:
    violation, seen = search(ClusterState(), cluster_successors, find_violation, "")
    assert not violation
    assert {state.acknowledged for state in seen if state.disks[:2] == (ERASED, ERASED)} >= {"Sb", "aS"}


@pytest.mark.parametrize(
    ("mutant", "violation"),
    [
        ("apply-after-reconfiguration", "agreement"),
        ("epochs-mixed", "agreement"),
        ("learner-votes", "agreement"),
        ("storage-id-unchecked", "agreement"),
        ("removed-node-erased-early", "durability"),
    ],
)
def test_each_reconfiguration_rule_is_necessary(mutant: str, violation: str) -> None:
    assert search(ClusterState(), cluster_successors, find_violation, mutant)[0] == violation


# Model 2: one slot of the new log, with node 1 as the designated leader. Nodes 0 and 1 may each campaign once, at any
# time. As in the engine, a node's first round is its ID, and a campaign uses a higher one.

NODES = 3
INITIAL_LEADER = 1
CAMPAIGNS = {0: NODES, 1: NODES + 1}

Vote = tuple[int, str]
"""A round and a value."""


class Node(NamedTuple):
    rnd: int = NO_ROUND
    vote: Vote = NO_ROUND, ""
    role: str = ""
    """Either "designated", "candidate" or empty. This is the only field that a restart clears."""


class SlotState(NamedTuple):
    nodes: tuple[Node, ...]
    promises: frozenset[tuple[int, int, Vote]] = frozenset()
    """Tuples of `(round, node, last vote)`. A candidate's own promise doubles as its Prepare."""
    accepts: frozenset[Vote] = frozenset()
    learns: frozenset[tuple[Vote, int]] = frozenset()


def paxos_transitions(state: SlotState, node_id: int, mutant: str) -> Iterator[tuple[Node, SlotState]]:
    """Yield each possible next state of a node, with the resulting sets of messages."""
    node, crnd = state.nodes[node_id], CAMPAIGNS.get(node_id, NO_ROUND)

    def proposals(rnd: int, values: str) -> Iterator[tuple[Node, SlotState]]:
        return ((node._replace(role=""), state._replace(accepts=state.accepts | {(rnd, value)})) for value in values)

    yield (
        node._replace(role="designated" if mutant == "first-round-reused" and node_id == INITIAL_LEADER else ""),
        state,
    )  # Restart.
    if node.role == "designated" and node.rnd == NO_ROUND:
        yield from proposals(crnd if mutant == "first-round-not-lowest" else node_id, "ab")
    for rnd in {crnd, *(rnd for rnd, _, _ in state.promises)}:
        if rnd > node.rnd:
            promised = Node(rnd, node.vote, "candidate" if rnd == crnd else "")
            yield promised, state._replace(promises=state.promises | {(rnd, node_id, node.vote)})
    if node.role == "candidate":
        for votes in combinations([vote for rnd, _, vote in state.promises if rnd == crnd], NODES // 2 + 1):
            yield from proposals(crnd, max(votes)[1] or "ab")
    for vote in state.accepts:
        if node.rnd <= vote[0] != node.vote[0]:
            yield node._replace(rnd=vote[0], vote=vote), state._replace(learns=state.learns | {(vote, node_id)})


def slot_successors(state: SlotState, mutant: str) -> Iterator[SlotState]:
    for node_id in range(NODES):
        for node, successor in paxos_transitions(state, node_id, mutant):
            yield successor._replace(nodes=(*state.nodes[:node_id], node, *state.nodes[node_id + 1 :]))


def decided_votes(state: SlotState) -> set[Vote]:
    return {vote for vote in state.accepts if sum(vote == cast for cast, _ in state.learns) > NODES // 2}


def search_first_leader(mutant: str) -> tuple[str, set[SlotState]]:
    designated = (INITIAL_LEADER, 2) if mutant == "two-initial-leaders" else (INITIAL_LEADER,)
    initial = SlotState(tuple(Node(role="designated" if node_id in designated else "") for node_id in range(NODES)))
    return search(
        initial,
        slot_successors,
        lambda state: "agreement" * (len({value for _, value in decided_votes(state)}) > 1),
        mutant,
    )


def test_initial_leader_can_safely_skip_phase1() -> None:
    violation, seen = search_first_leader("")
    assert not violation
    assert any(decided_votes(state) and not state.promises for state in seen)
    assert any(len(decided_votes(state)) == 1 + len(CAMPAIGNS) for state in seen)


@pytest.mark.parametrize("mutant", ["first-round-reused", "two-initial-leaders", "first-round-not-lowest"])
def test_each_initial_leader_condition_is_necessary(mutant: str) -> None:
    assert search_first_leader(mutant)[0] == "agreement"
