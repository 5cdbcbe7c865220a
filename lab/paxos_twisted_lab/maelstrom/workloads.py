"""Generators and checkers for the Maelstrom workloads other than `lin-kv` [Maelstrom, doc/workloads.md]."""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, ClassVar, Final, Literal, NamedTuple

import msgspec

from paxos_twisted.common.sanitize import quote_value
from paxos_twisted_lab.maelstrom.history import Call, InvalidHistoryError, Json

FIRST_VALUE: Final = 10_001
"""The first generated value. It is large so that values stand out from other numbers when messages are traced."""

MISSING_SHOWN: Final = 3


class WorkloadOptions(NamedTuple):
    """Command-line options that only some workloads use."""

    consistency_models: Sequence[str] = ()
    """The models to check, out of `Workload.consistency_models`. If empty, the workload chooses."""
    is_grading: bool = False
    """Whether to also check the requirements of the exercise that Maelstrom does not check."""


DEFAULT_OPTIONS: Final = WorkloadOptions()


class Reply(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The fields that all successful replies share."""

    type: str
    in_reply_to: int
    msg_id: int = 0


class Workload(ABC):
    """A stateful request generator and history checker for one test case."""

    name: ClassVar[str]
    description: ClassVar[str]
    """The required node behavior, as a verb phrase."""
    reply_fields: ClassVar[Mapping[str, str]]
    """The field that a reply must contain, or "" for none, by request type."""
    reply_schemas: ClassVar[Mapping[str, type[Reply]]] = {}
    """Complete schemas, by request type. As in Maelstrom, a reply that violates one leaves the outcome unknown."""
    result_codes: ClassVar[Sequence[int]] = ()
    """Error codes that are valid results, and therefore count as available."""
    follow_up_types: ClassVar[Sequence[str]] = ()
    """Request types that Maelstrom counts as part of the preceding operation."""
    nemeses: ClassVar[Sequence[str]]
    """The nemeses that `grade` runs by default. See `paxos_twisted_lab.maelstrom.cases`."""
    services: ClassVar[Sequence[str]] = ()
    """The services that `grade` offers by default. No fault affects them, so others would solve the exercise."""
    is_replicated: ClassVar[bool] = True
    """Whether nodes must communicate to solve the exercise."""
    available_nodes: ClassVar[Literal["connected", "all", "leader"]] = "connected"
    """The nodes that must serve clients when grading: every node while the network is connected, all nodes even during
    a partition, or one node of the majority."""
    has_topology: ClassVar[bool] = False
    """Whether nodes receive a `topology` message at startup."""
    consistency_models: ClassVar[Sequence[str]] = ()
    """The values that `--consistency-models` accepts."""
    request_timeout_s: ClassVar[float] = 5.0
    """Time after which a request has an unknown outcome."""

    def __init__(self, rng: Random, options: WorkloadOptions = DEFAULT_OPTIONS) -> None:
        self.rng = rng
        self.options = options

    @abstractmethod
    def generate(self, client: int) -> Json:
        """Return the body of a client's next request."""

    def on_complete(self, call: Call) -> None:  # noqa: B027 - optional hook
        """Update the generator's state after a request completes or times out."""

    def is_update(self, call: Call) -> bool:
        """Return whether a request does more than read."""
        return call.kind != "read"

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

    def generate_final_reads(self, calls: Sequence[Call]) -> list[Json]:
        """Return the requests to send to every node at the end of the test, until the nodes converge."""
        return []

    def check_final_reads(self, calls: Sequence[Call], final_reads: Sequence[Call]) -> None:  # noqa: B027 - optional hook
        """Check the final reads from each live node.

        Raises:
            InvalidHistoryError: A node has not converged to the expected state. The harness may retry.
        """

    def measure_stable_latencies(self, calls: Sequence[Call]) -> list[int]:
        """Return, for each value, the nanoseconds from its acknowledgment to the last read that lacked it."""
        return []

    @staticmethod
    def encode_history(calls: Sequence[Call]) -> bytes:
        """Encode the calls as JSON Lines."""
        return b"".join(msgspec.json.encode(call) + b"\n" for call in calls)


class QueueWorkload(Workload):
    """A workload that ends with clients consuming all messages, which takes many requests."""

    @abstractmethod
    def rewind(self) -> None:
        """Stop producing messages, and move all clients to the beginning of every queue."""

    @abstractmethod
    def resume(self) -> None:
        """Produce messages again after `rewind`."""

    @abstractmethod
    def measure_backlog(self, client: int) -> int:
        """Return how far the client lags behind the acknowledged messages, or 0 if it has caught up."""

    @abstractmethod
    def check_drained(self, calls: Sequence[Call], nodes: Sequence[str] = ()) -> None:
        """Check that some client consumed each acknowledged message and, when grading, that all `nodes` returned it.

        Raises:
            InvalidHistoryError: A message is missing. The harness may retry.
        """


class Echo(Workload):
    """A workload in which nodes return the payload of each request."""

    name = "echo"
    description = "echo each request"
    reply_fields: ClassVar = {"echo": "echo"}
    nemeses = ("none",)
    is_replicated = False

    def generate(self, client: int) -> Json:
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
    is_replicated = False
    available_nodes = "all"

    def generate(self, client: int) -> Json:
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

    def __init__(self, rng: Random, options: WorkloadOptions = DEFAULT_OPTIONS) -> None:
        super().__init__(rng, options)
        self._next_value = FIRST_VALUE
        self._last_missed_ns: dict[int, int] = {}
        """The start time of the last read that lacked each value."""
        self._violation: InvalidHistoryError | None = None

    def generate(self, client: int) -> Json:
        """Return an addition or a read. Both are equally likely, as in Maelstrom, so message counts are comparable."""
        if self.rng.random() < 0.5:
            return {"type": "read"}
        self._next_value += 1
        return {"type": self.add_type, self.value_field: self._next_value - 1}

    def on_complete(self, call: Call) -> None:
        """Inspect a read, then discard its values to save memory."""
        if call.kind != "read" or call.reply is None or not call.is_ok:
            return
        sent_values = set(range(FIRST_VALUE, self._next_value))
        try:
            values = self._get_values(call)
            self._reject_unsent(call, sent_values)
        except InvalidHistoryError as error:
            self._violation = self._violation or error
            return
        for value in sent_values.difference(values):
            self._last_missed_ns[value] = max(self._last_missed_ns.get(value, 0), call.start_ns)
        call.reply = {**call.reply, self.read_field: f"{len(values):,} values"}

    def check(self, calls: Sequence[Call]) -> None:
        """Check that reads contained only values that were sent."""
        if self._violation is not None:
            raise self._violation

    def measure_stable_latencies(self, calls: Sequence[Call]) -> list[int]:
        return [
            max(self._last_missed_ns.get(call.body[self.value_field], 0) - call.end_ns, 0)
            for call in calls
            if call.kind == self.add_type and call.is_ok and call.end_ns is not None
        ]

    def generate_final_reads(self, calls: Sequence[Call]) -> list[Json]:
        return [{"type": "read"}]

    def check_final_reads(self, calls: Sequence[Call], final_reads: Sequence[Call]) -> None:
        """Check that every node has every acknowledged value, and none that was never sent."""
        sent_values = {call.body[self.value_field] for call in calls if call.kind == self.add_type}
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
            self._reject_unsent(read, sent_values)

    def _reject_unsent(self, read: Call, sent_values: set[int]) -> None:
        for value in self._get_values(read):
            if type(value) is not int or value not in sent_values:
                raise InvalidHistoryError(f"{read.node} returned {quote_value(value)}, which no client sent", [read])

    def _get_values(self, call: Call) -> list[Any]:
        assert call.reply is not None
        values = call.reply[self.read_field]
        if values is None:  # Go encodes a nil slice as null, which Maelstrom accepts.
            return []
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
    services = ("seq-kv",)
    min_delta = 0

    def generate(self, client: int) -> Json:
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

    def generate_final_reads(self, calls: Sequence[Call]) -> list[Json]:
        return [{"type": "read"}]

    def check_final_reads(self, calls: Sequence[Call], final_reads: Sequence[Call]) -> None:
        """Check that each final value is the sum of all acknowledged adds and some subset of indeterminate adds."""
        adds = [call for call in calls if call.kind == "add"]
        total = sum(call.body["delta"] for call in adds if call.is_ok)
        sums = {total}
        for call in adds:
            if call.is_indeterminate:
                sums |= {subtotal + call.body["delta"] for subtotal in sums}
        values = {read.node: read.reply["value"] for read in final_reads if read.reply is not None}
        correct = [node for node, value in values.items() if type(value) is int and value in sums]
        for node, value in values.items():
            if node not in correct:
                expected = f"{min(sums)} to {max(sums)}" if len(sums) > 1 else str(total)
                text = f"{node} has the final value {quote_value(value)}; expected {expected}"
                if type(value) is int and self.min_delta >= 0 and not min(sums) < value < max(sums):
                    if value > total:
                        text += ": additions were counted twice"
                    elif correct:
                        text += f": the read is stale, because {correct[0]} returned {values[correct[0]]}"
                    else:
                        text += ": additions were lost"
                raise InvalidHistoryError(text, list(final_reads))


class PnCounter(GrowOnlyCounter):
    """A counter workload that also includes decrements."""

    name = "pn-counter"
    description = "replicate a counter with increments and decrements"
    min_delta = -5
