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
    "acceptor promises any round": Mistake("prepare.crnd <= self.promised", "False", "whose round is not higher"),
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
    "learner decides twice": Mistake("learn.slot in self.decided or ", "", "Decide each slot only once"),
    "learner decides another value": Mistake("Decision(learn.values", "Decision(NOOP", "has voted for it"),
}


def write_roles(directory: Path, correct: str = "", wrong: str = "") -> Path:
    """Write the solution with one replacement, and return its path."""
    source, path = SOLUTION.read_text(), directory / "roles.py"
    assert not correct or source.count(correct) == 1
    path.write_text(source.replace(correct, wrong))
    return path
