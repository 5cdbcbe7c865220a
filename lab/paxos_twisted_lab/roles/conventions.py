"""Recognition of results that differ from those of the built-in roles, but are safe and live.

Each result is judged against the messages so far, so a harmless difference cannot hide a later mistake.
"""

from collections.abc import Sequence
from typing import Any

from paxos_twisted.common.types import NO_ROUND, NodeId, Round, Slot
from paxos_twisted.consensus.multipaxos import NOOP, Accept, Decision, Learn, Prepare, Promise, Vote
from paxos_twisted_lab.roles.adapters import select_last_votes
from paxos_twisted_lab.roles.loader import format_message


def find_convention(messages: Sequence[Any], results: Sequence[Any], expected: Any, setup: dict[str, Any]) -> str:
    """Return the convention that the last result departs from, or "" if that result is wrong.

    Args:
        messages: The messages that a role has handled.
        results: Its result for each of them. All but the last are known to be acceptable.
        expected: The built-in role's last result.
        setup: The role's constructor arguments and attributes.
    """
    match messages[-1]:
        case Prepare():
            return _judge_promise(messages, results, setup["node"])
        case Promise() if expected is not None:
            return _judge_accepts(messages, results[-1], setup["node"], setup["adu"], setup["crnd"])
        case Learn():
            return _judge_decision(messages, results, setup["nodes"])
    return ""


def _judge_promise(messages: Sequence[Any], results: Sequence[Any], node: NodeId) -> str:
    prepare = messages[-1]
    (*earlier, promise) = results
    if promise is None and prepare.crnd == 0:  # No node uses this round.
        return "A new acceptor has promised nothing, so its round starts at NO_ROUND."
    rnd = max((result.rnd for result in earlier if result is not None), default=NO_ROUND)
    learns: list[Any] = [result for result in earlier if type(result) is Learn]
    cast = [Vote(learn.slot, learn.rnd, learn.values) for learn in learns]
    if not (
        type(promise) is Promise
        and prepare.crnd >= rnd
        and _is_same(promise, Promise(prepare.sender, node, prepare.crnd, promise.votes))
        and isinstance(promise.votes, list | tuple)
        and all(vote in cast for vote in promise.votes)
        and _is_same(select_last_votes(promise.votes, prepare.slot), select_last_votes(cast, prepare.slot))
    ):
        return ""
    slots = [vote.slot for vote in promise.votes]
    if prepare.crnd == rnd:
        return "Ignore a Prepare for the round that is already promised."
    if len(set(slots)) < len(slots):
        return "Keep one vote per slot. A repeated or later Accept replaces it."
    return "Report the votes sorted by slot." if slots != sorted(slots) else "Omit the votes before prepare.slot."


def _judge_accepts(promises: Sequence[Promise], accepts: Any, node: NodeId, adu: Slot, crnd: Round) -> str:
    votes = select_last_votes((vote for promise in promises for vote in promise.votes), adu + 1)
    values = {vote.slot: vote.vval for vote in votes}
    slots = range(adu + 1, max(values, default=adu) + 1)
    if _is_same(accepts, [Accept(node, slot, crnd, values.get(slot, NOOP)) for slot in slots]):
        return "Ignore the votes in a Promise for another round."
    return ""


def _judge_decision(learns: Sequence[Any], results: Sequence[Any], nodes: int) -> str:
    learn = learns[-1]
    (*earlier, decision) = results
    was_decided = any(result is not None and result.slot == learn.slot for result in earlier)
    ignore_lower_rounds = "Ignore a Learn whose round is lower than the highest one seen for its slot."
    if decision is None:
        if was_decided:
            return ignore_lower_rounds
        is_superseded = any(other.rnd > learn.rnd for other in learns)  # The new leader proposes the slot again.
        return "Track the highest round of each slot separately." if is_superseded else ""
    votes = [other for other in learns if other.slot == learn.slot]
    for vote in votes:
        is_chosen = len({other.sender for other in votes if other.rnd == vote.rnd}) > nodes // 2
        if is_chosen and _is_same(decision, Decision(vote.values, vote.slot)):
            return "Decide each slot only once." if was_decided else ignore_lower_rounds
    return ""


def _is_same(actual: Any, expected: Any) -> bool:
    return format_message(actual) == format_message(expected)
