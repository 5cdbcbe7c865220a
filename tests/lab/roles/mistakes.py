"""Typical mistakes, as edits to the solution."""

from pathlib import Path
from typing import NamedTuple

SOLUTION = Path(__file__).with_name("solution.py")


class Mistake(NamedTuple):
    correct: str
    wrong: str
    hint: str
    """Part of the rule that the handler checks must cite."""


MISTAKES = {
    "acceptor promises any round": Mistake("prepare.crnd <= self.promised", "False", "whose round is lower"),
    "acceptor breaks its promise": Mistake("accept.rnd < self.promised", "False", "Keep the promise"),
    "acceptor refuses the promised round": Mistake("accept.rnd < ", "accept.rnd <= ", "in the promised round"),
    "acceptor keeps its round on a vote": Mistake("self.promised = accept.rnd", "pass", "must raise the acceptor's"),
    "acceptor hides its votes": Mistake("prepare.crnd, votes)", "prepare.crnd, [])", "Store each vote"),
    "acceptor omits the first slot": Mistake("slot >= prepare.slot", "slot > prepare.slot", "including that slot"),
    "acceptor reports only some votes": Mistake("prepare.crnd, votes)", "prepare.crnd, votes[:3])", "any number of"),
    "acceptor shares its votes": Mistake("        self.accepted = {}", "    accepted = {}", "must not share state"),
    "proposer counts a sender twice": Mistake(" or promise.sender in self.senders", "", "each sender only once"),
    "proposer counts other rounds": Mistake("promise.rnd != self.crnd or ", "", "any round other than self.crnd"),
    "proposer chooses the lowest vrnd": Mistake("vote: vote.vrnd", "vote: -vote.vrnd", "with the highest vrnd"),
    "proposer leaves a gap": Mistake("in slots]", "in slots if slot in values]", "Fill each gap with NOOP"),
    "proposer discards values": Mistake("values.get(slot, NOOP)", "NOOP", "Propose a reported value again"),
    "proposer answers twice": Mistake("!= self.quorum", "< self.quorum", "Return the Accepts only once"),
    "learner counts a sender twice": Mistake("len(set(voters))", "len(voters)", "each sender only once"),
    "learner adds up rounds": Mistake("(learn.slot, learn.rnd), []", "learn.slot, []", "rounds do not add up"),
    "learner needs no majority": Mistake("<= self.nodes // 2", "< self.nodes // 2", "as soon as a majority"),
    "learner decides another value": Mistake("Decision(learn.values", "Decision(NOOP", "has voted for it"),
    "acceptor ignores a repeated Accept": Mistake(
        "accept.rnd < self.promised",
        "accept.rnd < self.promised or Vote(accept.slot, accept.rnd, accept.values) in self.accepted.values()",
        "Liveness: Answer a repeated Accept",
    ),
    "acceptor deletes votes": Mistake(
        "return Promise(",
        "self.accepted = {v.slot: v for v in votes if v.slot >= prepare.slot}; return Promise(",
        "Safety: A Prepare deletes no",
    ),
    "proposer remembers only the last sender": Mistake("in self.senders", "in self.senders[-1:]", "Remember every"),
    "proposer shares a vrnd among slots": Mistake(
        "self.votes += promise.votes",
        "self.votes.extend(v for v in promise.votes if all(v.vrnd >= seen.vrnd for seen in self.votes))",
        "Compare vrnd within each slot",
    ),
    "learner counts earlier duplicates": Mistake(
        "len(set(voters))", "learn.sender in voters[:-1] or len(voters)", "A duplicate must not count later"
    ),
}

VARIANTS = {
    "acceptor starts in round 0": Mistake("node, NO_ROUND", "node, 0", "starts at NO_ROUND"),
    "acceptor promises twice": Mistake("prepare.crnd <= ", "prepare.crnd < ", "Ignore a Prepare for the round"),
    "acceptor does not sort": Mistake("sorted(self.accepted)", "self.accepted", "sorted by slot"),
    "acceptor reports all slots": Mistake(" if slot >= prepare.slot", "", "Omit the votes before"),
    "acceptor stores every Accept": Mistake(
        "self.accepted[accept.slot]", "self.accepted[accept.slot + len(self.accepted) / 1e9]", "one vote per slot"
    ),
    "proposer uses votes of other rounds": Mistake(
        "if promise.rnd != ", "self.votes += promise.votes\n        if promise.rnd != ", "Ignore the votes in a Promise"
    ),
    "learner decides twice": Mistake("learn.slot in self.decided or ", "", "Decide each slot only once"),
    "learner counts every round": Mistake(" or learn.rnd < self.rounds.get(learn.slot, NO_ROUND)", "", "is lower"),
    "learner has one round": Mistake(
        "self.rounds.get(learn.slot, NO_ROUND)", "max(self.rounds.values(), default=0)", "of each slot separately"
    ),
}
"""Edits that depart from the skeleton, but are safe and live."""


def write_roles(directory: Path, correct: str = "", wrong: str = "") -> Path:
    """Write the solution with one replacement, and return its path."""
    source, path = SOLUTION.read_text(), directory / "roles.py"
    assert not correct or source.count(correct) == 1
    path.write_text(source.replace(correct, wrong))
    return path
