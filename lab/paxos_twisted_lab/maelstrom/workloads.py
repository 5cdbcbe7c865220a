"""Generators and checkers for the Maelstrom workloads other than `lin-kv` [Maelstrom, doc/workloads.md]."""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, ClassVar, Final

import msgspec

from paxos_twisted.common.sanitize import quote_value
from paxos_twisted_lab.maelstrom.history import Call, InvalidHistoryError, Json

FIRST_VALUE: Final = 10_001
"""The first generated value. It is large so that values stand out from other numbers when messages are traced."""

MISSING_SHOWN: Final = 3


class Workload(ABC):
    """A stateful request generator and history checker for one test case."""

    name: ClassVar[str]
    description: ClassVar[str]
    """The required node behavior, as a verb phrase."""
    reply_fields: ClassVar[Mapping[str, str]]
    """The field that a reply must contain, or "" for none, by request type."""
    nemeses: ClassVar[Sequence[str]]
    """The nemeses to run by default. See `paxos_twisted_lab.maelstrom.cases`."""
    has_topology: ClassVar[bool] = False
    """Whether nodes receive a `topology` message at startup."""
    has_final_reads: ClassVar[bool] = False
    """Whether the test ends by reading every node until they converge."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng

    @abstractmethod
    def generate(self) -> Json:
        """Return the body of the next request."""

    def on_complete(self, call: Call) -> None:  # noqa: B027 - optional hook
        """Update the generator's state after a request completes or times out."""

    def start_audit(self) -> None:  # noqa: B027 - optional hook
        """Queue reads that would reveal data lost during the fault that just ended."""

    @property
    def is_auditing(self) -> bool:
        """Whether any audit reads are still queued."""
        return False

    @abstractmethod
    def check(self, calls: Sequence[Call]) -> None:
        """Check the history so far. The harness calls this with no requests in flight.

        Raises:
            InvalidHistoryError: The history is invalid.
            InconclusiveError: The checker could not reach a verdict.
        """

    def check_final_reads(self, calls: Sequence[Call], final_reads: Sequence[Call]) -> None:  # noqa: B027 - optional hook
        """Check the final read from each live node.

        Raises:
            InvalidHistoryError: A node has not converged to the expected state. The harness may retry.
        """

    @staticmethod
    def encode_history(calls: Sequence[Call]) -> bytes:
        """Encode the calls as JSON Lines."""
        return b"".join(msgspec.json.encode(call) + b"\n" for call in calls)


class Echo(Workload):
    """A workload in which nodes return the payload of each request."""

    name = "echo"
    description = "echo each request"
    reply_fields: ClassVar = {"echo": "echo"}
    nemeses = ("none",)

    def generate(self) -> Json:
        """Return an echo request with a random payload."""
        return {"type": "echo", "echo": f"Please echo {self.rng.randrange(10**6)}"}

    def check(self, calls: Sequence[Call]) -> None:
        """Check that each reply matches its request."""
        for call in calls:
            if call.reply is not None and call.is_ok and call.reply["echo"] != call.body["echo"]:
                raise InvalidHistoryError(f"{call.node} echoed a different payload", [call])


class UniqueIds(Workload):
    """A workload in which nodes generate globally unique IDs."""

    name = "unique-ids"
    description = "generate globally unique IDs"
    reply_fields: ClassVar = {"generate": "id"}
    nemeses = ("none", "partition")

    def generate(self) -> Json:
        return {"type": "generate"}

    def check(self, calls: Sequence[Call]) -> None:
        """Check that no ID was generated twice."""
        calls_by_id: dict[bytes, Call] = {}
        for call in calls:
            if call.reply is not None and call.is_ok:
                generated_id = call.reply["id"]
                first = calls_by_id.setdefault(msgspec.json.encode(generated_id, order="deterministic"), call)
                if first is not call:
                    raise InvalidHistoryError(
                        f"{quote_value(generated_id)} was generated twice", [first, call], [generated_id]
                    )


class Broadcast(Workload):
    """A workload in which every value sent to one node must eventually reach all nodes."""

    name = "broadcast"
    description = "deliver each value to all nodes"
    add_type, value_field, read_field = "broadcast", "message", "messages"
    reply_fields: ClassVar = {"broadcast": "", "read": "messages"}
    nemeses = ("none", "delay", "loss", "partition")
    has_topology = True
    has_final_reads = True

    def __init__(self, rng: Random) -> None:
        super().__init__(rng)
        self._next_value = FIRST_VALUE
        self._checked_count = 0

    def generate(self) -> Json:
        """Return a request that adds a new value or, rarely because the reply is large, a read."""
        if self.rng.random() < 0.05:
            return {"type": "read"}
        self._next_value += 1
        return {"type": self.add_type, self.value_field: self._next_value - 1}

    def check(self, calls: Sequence[Call]) -> None:
        """Check that new reads contain only values that were sent, then discard their values to save memory."""
        sent_values = {call.body[self.value_field] for call in calls if call.kind == self.add_type}
        unchecked, self._checked_count = calls[self._checked_count :], len(calls)
        for call in unchecked:
            if call.kind == "read" and call.reply is not None and call.is_ok:
                values = self._get_values(call)
                if unexpected := [value for value in values if type(value) is not int or value not in sent_values]:
                    raise InvalidHistoryError(
                        f"{call.node} returned {quote_value(unexpected[0])}, which no client sent", [call]
                    )
                call.reply = {**call.reply, self.read_field: f"{len(values):,} values"}

    def check_final_reads(self, calls: Sequence[Call], final_reads: Sequence[Call]) -> None:
        """Check that every node has every acknowledged value."""
        acknowledged = {
            call.body[self.value_field]: call for call in calls if call.kind == self.add_type and call.is_ok
        }
        for read in final_reads:
            if missing := sorted(
                acknowledged.keys() - {value for value in self._get_values(read) if type(value) is int}
            ):
                listed = ", ".join(map(str, missing[:MISSING_SHOWN]))
                suffix = f" and {len(missing) - MISSING_SHOWN} more" if len(missing) > MISSING_SHOWN else ""
                raise InvalidHistoryError(
                    f"{read.node} is missing {listed}{suffix}", [acknowledged[missing[0]], read], missing[:1]
                )

    def _get_values(self, call: Call) -> list[Any]:
        assert call.reply is not None
        values = call.reply[self.read_field]
        if not isinstance(values, list):
            raise InvalidHistoryError(
                f"{call.node} replied to a read with {quote_value(values)}; expected a list", [call]
            )
        return values


class GrowOnlySet(Broadcast):
    """A grow-only set, which is the broadcast workload with different message names."""

    name = "g-set"
    description = "replicate a grow-only set"
    add_type, value_field, read_field = "add", "element", "value"
    reply_fields: ClassVar = {"add": "", "read": "value"}
    has_topology = False


class GrowOnlyCounter(Workload):
    """A workload for an eventually consistent, grow-only counter."""

    name = "g-counter"
    description = "replicate a grow-only counter"
    reply_fields: ClassVar = {"add": "", "read": "value"}
    nemeses = ("none", "delay", "loss", "partition")
    has_final_reads = True
    min_delta = 0

    def generate(self) -> Json:
        """Return an add (70%) or a read (30%)."""
        if self.rng.random() < 0.3:
            return {"type": "read"}
        return {"type": "add", "delta": self.rng.randint(self.min_delta, 5)}

    def check(self, calls: Sequence[Call]) -> None:
        """Check that reads return integers. Stale values are allowed."""
        for call in calls:
            if call.kind == "read" and call.reply is not None and call.is_ok and type(call.reply["value"]) is not int:
                raise InvalidHistoryError(
                    f"{call.node} replied to a read with {quote_value(call.reply['value'])}; expected an integer",
                    [call],
                )

    def check_final_reads(self, calls: Sequence[Call], final_reads: Sequence[Call]) -> None:
        """Check that each final value is the sum of all acknowledged adds and some subset of indeterminate adds."""
        adds = [call for call in calls if call.kind == "add"]
        total = sum(call.body["delta"] for call in adds if call.is_ok)
        sums = {total}
        for call in adds:
            if call.is_indeterminate:
                sums |= {subtotal + call.body["delta"] for subtotal in sums}
        for read in final_reads:
            assert read.reply is not None
            value = read.reply["value"]
            if type(value) is not int or value not in sums:
                expected = f"{min(sums)} to {max(sums)}" if len(sums) > 1 else str(total)
                text = f"{read.node} has the final value {quote_value(value)}; expected {expected}"
                if type(value) is int and self.min_delta >= 0 and not min(sums) < value < max(sums):
                    text += ": additions were lost" if value < total else ": additions were counted twice"
                raise InvalidHistoryError(text, list(final_reads))


class PnCounter(GrowOnlyCounter):
    """A counter workload that also includes decrements."""

    name = "pn-counter"
    description = "replicate a counter with increments and decrements"
    min_delta = -5
