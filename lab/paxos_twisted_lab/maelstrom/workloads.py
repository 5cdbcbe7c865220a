"""What is asked of nodes, and what they may answer: the workloads of Maelstrom but the store, which `lin_kv` has.
[Maelstrom, doc/workloads.md]"""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, ClassVar, Final

import msgspec

from paxos_twisted.common.sanitize import shown
from paxos_twisted_lab.maelstrom.history import Call, Json, Wrong

VALUES_FROM: Final = 10_001
"""Values are larger than most other numbers that programs send, so that their way can be followed."""

MISSING_SHOWN: Final = 3


class Workload(ABC):
    """One for each trial: it remembers what it has asked."""

    name: ClassVar[str]
    about: ClassVar[str]
    """What nodes must be, as the end of a sentence."""
    answers: ClassVar[Mapping[str, str]]
    """Each kind of request, and the field that its answer must have; "" for none."""
    trials: ClassVar[Sequence[str]]
    """See `paxos_twisted_lab.maelstrom.cases`."""
    has_topology: ClassVar[bool] = False
    """Nodes are told their neighbours before it begins."""
    is_read_last: ClassVar[bool] = False
    """In the end each node is read until it is as it should be."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng

    @abstractmethod
    def draw(self) -> Json:
        """The next request."""

    def on_answer(self, call: Call) -> None:  # noqa: B027 - most have nothing to learn
        """Learn what to ask next."""

    def look_back(self) -> None:  # noqa: B027 - most have nothing to look for
        """A fault is over: ask next for all that may have been lost."""

    @property
    def is_looking_back(self) -> bool:
        """Some of that was not answered yet."""
        return False

    @abstractmethod
    def judge(self, calls: Sequence[Call]) -> None:
        """Look at everything that was answered so far. No request is under way.

        Raises:
            Wrong: it cannot be right.
            Undecided: it may be or not.
        """

    def judge_last(self, calls: Sequence[Call], last: Sequence[Call]) -> None:  # noqa: B027 - see `is_read_last`
        """Look at the last reads, one of each node that lives.

        Raises:
            Wrong: a node is not as it should be; maybe not yet.
        """

    @staticmethod
    def as_history(calls: Sequence[Call]) -> bytes:
        """All requests, a line for each."""
        return b"".join(msgspec.json.encode(call) + b"\n" for call in calls)


class Echo(Workload):
    """Nodes say what they are told."""

    name = "echo"
    about = "answer with what they are told"
    answers: ClassVar = {"echo": "echo"}
    trials = ("calm",)

    def draw(self) -> Json:
        """Something else each time."""
        return {"type": "echo", "echo": f"Please echo {self.rng.randrange(10**6)}"}

    def judge(self, calls: Sequence[Call]) -> None:
        """Each answer is the question."""
        for call in calls:
            if call.reply is not None and call.is_done and call.reply["echo"] != call.body["echo"]:
                raise Wrong(f"{call.node} echoes something else", [call])


class UniqueIds(Workload):
    """Nodes make names."""

    name = "unique-ids"
    about = "give out names that nobody else has got"
    answers: ClassVar = {"generate": "id"}
    trials = ("calm", "cut")

    def draw(self) -> Json:
        """Always the same."""
        return {"type": "generate"}

    def judge(self, calls: Sequence[Call]) -> None:
        """No two are equal."""
        known: dict[bytes, Call] = {}
        for call in calls:
            if call.reply is not None and call.is_done:
                name = call.reply["id"]
                first = known.setdefault(msgspec.json.encode(name, order="deterministic"), call)
                if first is not call:
                    raise Wrong(f"{shown(name)} was given out twice", [first, call], [name])


class Broadcast(Workload):
    """What one node is told, all come to know."""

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
        """A new number; or what there is, which is much: so that is rare."""
        if self.rng.random() < 0.05:
            return {"type": "read"}
        self._next += 1
        return {"type": self.add, self.field: self._next - 1}

    def judge(self, calls: Sequence[Call]) -> None:
        """Nobody knows what was never said. Each read is looked at once, and its values are forgotten."""
        said = {call.body[self.field] for call in calls if call.kind == self.add}
        new, self._judged = calls[self._judged :], len(calls)
        for call in new:
            if call.kind == "read" and call.reply is not None and call.is_done:
                values = self._values(call)
                if invented := [value for value in values if type(value) is not int or value not in said]:
                    raise Wrong(f"{call.node} knows {shown(invented[0])}, which nobody has told it", [call])
                call.reply = {**call.reply, self.answer: f"{len(values):,} values"}

    def judge_last(self, calls: Sequence[Call], last: Sequence[Call]) -> None:
        """Everybody knows what was confirmed."""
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
    """The same in other words."""

    name = "g-set"
    about = "share a set that grows"
    add, field, answer = "add", "element", "value"
    answers: ClassVar = {"add": "", "read": "value"}
    has_topology = False


class GrowOnlyCounter(Workload):
    """Nodes count together."""

    name = "g-counter"
    about = "count together"
    answers: ClassVar = {"add": "", "read": "value"}
    trials = ("calm", "late", "lossy", "cut")
    is_read_last = True
    least = 0

    def draw(self) -> Json:
        """Mostly something to add."""
        if self.rng.random() < 0.3:
            return {"type": "read"}
        return {"type": "add", "delta": self.rng.randint(self.least, 5)}

    def judge(self, calls: Sequence[Call]) -> None:
        """A read may be old; but it is a number."""
        for call in calls:
            if call.kind == "read" and call.reply is not None and call.is_done and type(call.reply["value"]) is not int:
                raise Wrong(f"{call.node} answers a read with {shown(call.reply['value'])}, which is no number", [call])

    def judge_last(self, calls: Sequence[Call], last: Sequence[Call]) -> None:
        """Everything that was confirmed is counted once, and nothing else but what nobody knows of."""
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
    """It goes down as well."""

    name = "pn-counter"
    about = "count together, up and down"
    least = -5
