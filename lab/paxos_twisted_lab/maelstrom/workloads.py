"""Generators and checkers for the Maelstrom workloads other than `lin-kv`. [Maelstrom, doc/workloads.md]"""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, ClassVar, Final

import msgspec

from paxos_twisted.common.sanitize import shown
from paxos_twisted_lab.maelstrom.history import Call, Json, Wrong

VALUES_FROM: Final = 10_001
"""The first generated value. It is large so that values stand out from other numbers when messages are traced."""

MISSING_SHOWN: Final = 3


class Workload(ABC):
    """A stateful request generator and history checker for one test case."""

    name: ClassVar[str]
    about: ClassVar[str]
    """The required node behavior, as a verb phrase."""
    answers: ClassVar[Mapping[str, str]]
    """The field that a reply must contain, or "" for none, by request type."""
    trials: ClassVar[Sequence[str]]
    """The nemeses to run by default. See `paxos_twisted_lab.maelstrom.cases`."""
    has_topology: ClassVar[bool] = False
    """Whether nodes receive a `topology` message at startup."""
    is_read_last: ClassVar[bool] = False
    """Whether the test ends by reading every node until they converge."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng

    @abstractmethod
    def draw(self) -> Json:
        """Return the body of the next request."""

    def on_answer(self, call: Call) -> None:  # noqa: B027 - optional hook
        """Update the generator's state after a request completes or times out."""

    def look_back(self) -> None:  # noqa: B027 - optional hook
        """Queue reads that would reveal data lost during the fault that just ended."""

    @property
    def is_looking_back(self) -> bool:
        """Whether any audit reads are still queued."""
        return False

    @abstractmethod
    def judge(self, calls: Sequence[Call]) -> None:
        """Check the history so far. The harness calls this with no requests in flight.

        Raises:
            InvalidHistoryError: The history is invalid.
            InconclusiveError: The checker could not reach a verdict.
        """

    def judge_last(self, calls: Sequence[Call], last: Sequence[Call]) -> None:  # noqa: B027 - optional hook
        """Check the final read from each live node.

        Raises:
            InvalidHistoryError: A node has not converged to the expected state. The harness may retry.
        """

    @staticmethod
    def as_history(calls: Sequence[Call]) -> bytes:
        """Encode the calls as JSON Lines."""
        return b"".join(msgspec.json.encode(call) + b"\n" for call in calls)


class Echo(Workload):
    """A workload in which nodes return the payload of each request."""

    name = "echo"
    about = "answer with what they are told"
    answers: ClassVar = {"echo": "echo"}
    trials = ("calm",)

    def draw(self) -> Json:
        """Return an echo request with a random payload."""
        return {"type": "echo", "echo": f"Please echo {self.rng.randrange(10**6)}"}

    def judge(self, calls: Sequence[Call]) -> None:
        """Check that each reply matches its request."""
        for call in calls:
            if call.reply is not None and call.is_done and call.reply["echo"] != call.body["echo"]:
                raise Wrong(f"{call.node} echoes something else", [call])


class UniqueIds(Workload):
    """A workload in which nodes generate globally unique IDs."""

    name = "unique-ids"
    about = "give out names that nobody else has got"
    answers: ClassVar = {"generate": "id"}
    trials = ("calm", "cut")

    def draw(self) -> Json:
        return {"type": "generate"}

    def judge(self, calls: Sequence[Call]) -> None:
        """Check that no ID was generated twice."""
        known: dict[bytes, Call] = {}
        for call in calls:
            if call.reply is not None and call.is_done:
                name = call.reply["id"]
                first = known.setdefault(msgspec.json.encode(name, order="deterministic"), call)
                if first is not call:
                    raise Wrong(f"{shown(name)} was given out twice", [first, call], [name])


class Broadcast(Workload):
    """A workload in which every value sent to one node must eventually reach all nodes."""

    name = "broadcast"
    about = "tell each other what they are told"
    add, field, answer = "broadcast", "message", "messages"
    answers: ClassVar = {"broadcast": "", "read": "messages"}
    trials = ("calm", "late", "lossy", "cut")
    has_topology = True
    is_read_last = True

    def __init__(self, rng: Random) -> None:
        super().__init__(rng)
        self._next = VALUES_FROM
        self._judged = 0

    def draw(self) -> Json:
        """Return a request that adds a new value or, rarely because the reply is large, a read."""
        if self.rng.random() < 0.05:
            return {"type": "read"}
        self._next += 1
        return {"type": self.add, self.field: self._next - 1}

    def judge(self, calls: Sequence[Call]) -> None:
        """Check that new reads contain only values that were sent, then discard their values to save memory."""
        said = {call.body[self.field] for call in calls if call.kind == self.add}
        new, self._judged = calls[self._judged :], len(calls)
        for call in new:
            if call.kind == "read" and call.reply is not None and call.is_done:
                values = self._values(call)
                if invented := [value for value in values if type(value) is not int or value not in said]:
                    raise Wrong(f"{call.node} knows {shown(invented[0])}, which nobody has told it", [call])
                call.reply = {**call.reply, self.answer: f"{len(values):,} values"}

    def judge_last(self, calls: Sequence[Call], last: Sequence[Call]) -> None:
        """Check that every node has every acknowledged value."""
        told = {call.body[self.field]: call for call in calls if call.kind == self.add and call.is_done}
        for read in last:
            if lacking := sorted(told.keys() - {value for value in self._values(read) if type(value) is int}):
                listed = ", ".join(map(str, lacking[:MISSING_SHOWN]))
                more = f" and {len(lacking) - MISSING_SHOWN} more" if len(lacking) > MISSING_SHOWN else ""
                raise Wrong(f"{read.node} never comes to know {listed}{more}", [told[lacking[0]], read], lacking[:1])

    def _values(self, call: Call) -> list[Any]:
        assert call.reply is not None
        values = call.reply[self.answer]
        if not isinstance(values, list):
            raise Wrong(f"{call.node} answers a read with {shown(values)}, which is no list", [call])
        return values


class GrowOnlySet(Broadcast):
    """A grow-only set, which is the broadcast workload with different message names."""

    name = "g-set"
    about = "share a set that grows"
    add, field, answer = "add", "element", "value"
    answers: ClassVar = {"add": "", "read": "value"}
    has_topology = False


class GrowOnlyCounter(Workload):
    """A workload for an eventually consistent, grow-only counter."""

    name = "g-counter"
    about = "count together"
    answers: ClassVar = {"add": "", "read": "value"}
    trials = ("calm", "late", "lossy", "cut")
    is_read_last = True
    least = 0

    def draw(self) -> Json:
        """Return an add (70%) or a read (30%)."""
        if self.rng.random() < 0.3:
            return {"type": "read"}
        return {"type": "add", "delta": self.rng.randint(self.least, 5)}

    def judge(self, calls: Sequence[Call]) -> None:
        """Check that reads return integers. Stale values are allowed."""
        for call in calls:
            if call.kind == "read" and call.reply is not None and call.is_done and type(call.reply["value"]) is not int:
                raise Wrong(f"{call.node} answers a read with {shown(call.reply['value'])}, which is no number", [call])

    def judge_last(self, calls: Sequence[Call], last: Sequence[Call]) -> None:
        """Check that each final value is the sum of all acknowledged adds and some subset of indeterminate adds."""
        adds = [call for call in calls if call.kind == "add"]
        total = sum(call.body["delta"] for call in adds if call.is_done)
        sums = {total}
        for call in adds:
            if call.is_open:
                sums |= {one + call.body["delta"] for one in sums}
        for read in last:
            assert read.reply is not None
            value = read.reply["value"]
            if type(value) is not int or value not in sums:
                right = f"{min(sums)} to {max(sums)}" if len(sums) > 1 else str(total)
                text = f"{read.node} ends with {shown(value)}; {right} would be right"
                if type(value) is int and self.least >= 0 and not min(sums) < value < max(sums):
                    text += ": additions were lost" if value < total else ": additions were counted twice"
                raise Wrong(text, list(last))


class Counter(GrowOnlyCounter):
    """A counter workload that also includes decrements."""

    name = "pn-counter"
    about = "count together, up and down"
    least = -5
