"""The `lin-kv` workload: linearizability checking and counterexample shrinking for a key-value store."""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from random import Random
from typing import Any, ClassVar, Final

import msgspec

from paxos_twisted.apps.kv.model import ABSENT, KvModel
from paxos_twisted.apps.kv.state_machine import CompareAndSet, CompareFailed, Get, KvOp, KvResult, Put, Stored, Value
from paxos_twisted.apps.model import State
from paxos_twisted.checker.history import History, write_history
from paxos_twisted.checker.linearizability import check_linearizable
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import check_loaded_history
from paxos_twisted_lab.maelstrom.history import Call, InconclusiveError, InvalidHistoryError, Json
from paxos_twisted_lab.maelstrom.services import KEY_DOES_NOT_EXIST, PRECONDITION_FAILED
from paxos_twisted_lab.maelstrom.workloads import DEFAULT_OPTIONS, FIRST_VALUE, Workload, WorkloadOptions

BUDGET_STEPS: Final = 1_000_000
"""Step budget for each check, which amounts to a few seconds."""

COMPETING_WRITES_MAX: Final = 3
"""Maximum number of competing writes to show when reads contradict each other."""

SHRINK_STEPS: Final = 20_000
"""Step budget for each shrinking attempt."""

ACTIVE_KEYS: Final = 2
REQUESTS_PER_KEY: Final = 40
"""Average number of requests after which a key is retired, to keep the search short."""


class LinKvModel(KvModel):
    """The key-value model, relaxed to let a compare-and-set on a missing key fail with a value mismatch."""

    def step(self, state: State, op: KvOp, result: KvResult | None) -> State | None:
        if isinstance(op, CompareAndSet) and result == CompareFailed(True) and state == (ABSENT,):
            return state
        return super().step(state, op, result)


class LinKv(Workload):
    """A workload of reads, writes and compare-and-set operations that must be linearizable."""

    name = "lin-kv"
    description = "implement a linearizable key-value store"
    reply_fields: ClassVar = {"read": "value", "write": "", "cas": ""}
    nemeses = ("none", "delay", "loss", "partition", "crash")
    available_nodes = "leader"
    result_codes = (KEY_DOES_NOT_EXIST, PRECONDITION_FAILED)
    request_timeout_s = 1.0

    def __init__(self, rng: Random, options: WorkloadOptions = DEFAULT_OPTIONS) -> None:
        super().__init__(rng, options)
        self._request_count = 0
        self._latest_values: dict[int, Any] = {}
        """The most recently observed value of each key."""
        self._audit_keys: list[int] = []
        """Keys that the current audit has yet to read."""

    def generate(self, client: int) -> Json:
        """Return a pending audit read, or a random operation on one of the active keys."""
        if self._audit_keys:
            return {"type": "read", "key": self._audit_keys.pop()}
        generation = self._request_count // (ACTIVE_KEYS * REQUESTS_PER_KEY)
        key = ACTIVE_KEYS * generation + self.rng.randrange(ACTIVE_KEYS)
        self._request_count += 1
        value = FIRST_VALUE + self._request_count
        roll = self.rng.random()
        if roll < 0.4:
            return {"type": "read", "key": key}
        if roll < 0.7 or key not in self._latest_values:
            return {"type": "write", "key": key, "value": value}
        return {"type": "cas", "key": key, "from": self._latest_values[key], "to": value}

    def start_audit(self) -> None:
        """Queue a read of every key that is known to have a value."""
        self._audit_keys = list(self._latest_values)

    @property
    def is_auditing(self) -> bool:
        """Whether any audit reads have yet to be sent."""
        return bool(self._audit_keys)

    def on_complete(self, call: Call) -> None:
        """Record the value that a successful request read or wrote."""
        if call.reply is not None and call.is_ok:
            value = {**call.body, **call.reply}.get("to" if call.kind == "cas" else "value")
            if value is not None:
                self._latest_values[call.body["key"]] = value

    def check(self, calls: Sequence[Call]) -> None:
        """Check that the history is linearizable, and raise with a shrunk counterexample if it is not."""
        history = build_history(calls)
        verdict = check_loaded_history(LinKvModel(), history, BUDGET_STEPS)
        if verdict.outcome is Outcome.UNKNOWN:
            raise InconclusiveError("the linearizability check reached its limit: too many concurrent requests")
        if verdict.outcome is Outcome.VIOLATION:
            assert verdict.violation is not None
            key = verdict.violation.keys[0]
            key_calls = [call for call in calls if str(call.body["key"]) == key]
            counterexample = shrink(key_calls)
            values = {_encode_value(value): value for call in counterexample for value in _get_values(call)}
            written = [
                call
                for call in key_calls
                if _get_written_value(call) is not None and _encode_value(_get_written_value(call)) in values
            ]
            rejected = [call for call in written if _to_result(call) is None and not call.is_indeterminate]
            # The counterexample has only reads, so add the writes of the values that they saw.
            if all(_get_written_value(call) is None for call in counterexample):
                counterexample += (
                    [*written, *_find_competing_writes(key_calls, written, counterexample)]
                    if len(counterexample) > 1 and written
                    else written
                )
            call_ids = {(call.client, call.msg_id) for call in [*counterexample, *rejected]}
            raise InvalidHistoryError(
                "a rejected request took effect" if rejected else "these requests are not linearizable",
                [call for call in calls if (call.client, call.msg_id) in call_ids],
                list(values.values()),
            )

    @staticmethod
    def encode_history(calls: Sequence[Call]) -> bytes:
        """Encode the calls in the format that `paxosctl check-history` reads."""
        return b"".join(write_history(build_history(calls), LinKvModel()))


def build_history(calls: Iterable[Call]) -> History[KvOp, KvResult]:
    """Convert Maelstrom calls to a checker history."""
    history: History[KvOp, KvResult] = History()
    events: list[tuple[int, bool, Call]] = []
    for call in calls:
        events.append((call.start_ns, False, call))
        if call.end_ns is not None:
            events.append((call.end_ns, True, call))
    for time_ns, is_end, call in sorted(events, key=lambda event: event[:2]):
        call_id = call.client, call.client, call.msg_id
        result = _to_result(call)
        if not is_end:
            history.invoke(*call_id, _to_op(call), time_ns)
        elif result is not None:
            history.ok(*call_id, result, time_ns)
        elif call.is_indeterminate:
            history.unknown(*call_id, "timeout", time_ns)
        else:
            history.fail(*call_id, "error", time_ns)
    return history


def shrink(calls: Sequence[Call]) -> list[Call]:
    """Shrink a non-linearizable history on one key to a small counterexample."""
    relevant = [call for call in calls if _to_result(call) is not None or call.is_indeterminate]
    candidates = [
        _simplify(_trim_to_violation(relevant, model), model) for model in (LinKvModel(), LinKvModel(fresh=False))
    ]
    return min((candidate for candidate in candidates if candidate), key=len, default=relevant)


def _find_competing_writes(calls: Sequence[Call], written: Sequence[Call], reads: Sequence[Call]) -> list[Call]:
    """Return the last writes that could have taken effect after `written` and before `reads` completed."""
    begin_ns = min(call.start_ns for call in written)
    end_ns = max(call.end_ns or 0 for call in reads)
    writes = [
        call for call in _exclude(calls, written) if _get_written_value(call) is not None and call.start_ns <= end_ns
    ]
    return [call for call in writes if call.is_indeterminate or (call.is_ok and (call.end_ns or 0) >= begin_ns)][
        -COMPETING_WRITES_MAX:
    ]


def _trim_to_violation(calls: Sequence[Call], model: LinKvModel) -> list[Call]:
    """Return the shortest prefix of `calls` that shows a violation, or an empty list if none is found.

    If the model allows any initial value, also drop as much of the start as possible.
    """
    if not _is_violation(calls, model):
        return []
    timestamps = sorted({call.end_ns for call in calls if call.end_ns is not None})
    end = timestamps[
        bisect_left(
            timestamps, True, hi=len(timestamps) - 1, key=lambda end: _is_violation(_truncate_after(calls, end), model)
        )
    ]
    calls = _truncate_after(calls, end)
    if model.fresh:
        return calls
    timestamps = sorted({call.start_ns for call in calls})
    first_valid = bisect_left(
        timestamps, True, lo=1, key=lambda begin: not _is_violation(_truncate_before(calls, begin), model)
    )
    return _truncate_before(calls, timestamps[first_valid - 1])


def _truncate_after(calls: Iterable[Call], end_ns: int) -> list[Call]:
    """Truncate the history at `end_ns`, treating calls that were in flight then as indeterminate."""
    return [
        call if call.end_ns is not None and call.end_ns <= end_ns else _drop_reply(call)
        for call in calls
        if call.start_ns <= end_ns
    ]


def _truncate_before(calls: Iterable[Call], begin_ns: int) -> list[Call]:
    """Drop calls that completed before `begin_ns`, treating calls that were in flight then as indeterminate."""
    return [
        call if call.start_ns >= begin_ns else _drop_reply(call)
        for call in calls
        if call.start_ns >= begin_ns or (call.end_ns or begin_ns) >= begin_ns
    ]


def _drop_reply(call: Call) -> Call:
    return msgspec.structs.replace(call, end_ns=None, reply=None)


def _simplify(remaining: list[Call], model: LinKvModel) -> list[Call]:
    """Simplify a counterexample greedily, keeping each change after which the violation persists.

    Every change preserves linearizability, so shrinking cannot introduce a false violation. The changes are: dropping a
    read, weakening a compare-and-set to a write, and dropping a value together with all calls that depend on it. Values
    are not dropped if a compare-and-set failed with a mismatch, since any of them could have caused it.
    """

    def try_candidate(candidate: list[Call]) -> None:
        nonlocal remaining
        if _is_violation(candidate, model):
            remaining = candidate

    for call in reversed(remaining):
        if _get_written_value(call) is None:
            try_candidate(_exclude(remaining, [call]))
    for call in remaining:
        if call.kind == "cas" and _get_written_value(call) is not None:
            write = {"type": "write", "key": call.body["key"], "value": call.body["to"]}
            weakened = msgspec.structs.replace(call, body=write)
            try_candidate([weakened if other is call else other for other in remaining])
    if not any(_to_result(call) == CompareFailed(True) for call in remaining):
        for value in [_get_written_value(call) for call in reversed(remaining)]:
            if value is not None:
                try_candidate(_exclude(remaining, _find_dependents(remaining, value)))
    return remaining


def _is_violation(calls: Iterable[Call], model: LinKvModel) -> bool:
    return check_linearizable(model, build_history(calls), SHRINK_STEPS).outcome is Outcome.VIOLATION


def _exclude(calls: Sequence[Call], excluded: Sequence[Call]) -> list[Call]:
    excluded_ids = {id(call) for call in excluded}
    return [call for call in calls if id(call) not in excluded_ids]


def _find_dependents(calls: Sequence[Call], value: Any) -> list[Call]:
    """Return the calls that involve `value` and, transitively, the values that replaced it."""
    dependents = [call for call in calls if value in _get_values(call)]
    for written in [_get_written_value(call) for call in dependents]:
        if written is not None and written != value:
            dependents += _find_dependents(_exclude(calls, dependents), written)
    return dependents


def _get_written_value(call: Call) -> Any:
    """Return the value that the call may have written, or None if it only read."""
    if call.kind == "read" or isinstance(_to_result(call), CompareFailed):
        return None
    return call.body["to" if call.kind == "cas" else "value"]


def _get_values(call: Call) -> list[Any]:
    """Return the values that the call wrote, compared or read."""
    values = [call.body[name] for name in ("from", "to", "value") if name in call.body]
    if call.kind == "read" and call.reply is not None and call.is_ok:
        values.append(call.reply["value"])
    return [value for value in values if value is not None]


def _to_op(call: Call) -> KvOp:
    body, key = call.body, str(call.body["key"])
    match call.kind:
        case "read":
            return Get(key)
        case "write":
            return Put(key, _encode_value(body["value"]))
        case _:
            return CompareAndSet(key, _encode_value(body["from"]), _encode_value(body["to"]))


def _to_result(call: Call) -> KvResult | None:
    """Convert the reply to a key-value result, or return None if it reveals nothing about the state."""
    if call.reply is None:
        return None
    if call.code == KEY_DOES_NOT_EXIST and call.kind != "write":
        return Value(None) if call.kind == "read" else CompareFailed(False)
    if call.code == PRECONDITION_FAILED and call.kind == "cas":
        return CompareFailed(True)
    if not call.is_ok:
        return None
    if call.kind == "read":
        value = call.reply["value"]
        return Value(None if value is None else _encode_value(value))
    return Stored()


def _encode_value(value: Any) -> bytes:
    if isinstance(value, float) and value.is_integer():  # Some languages represent all numbers as floats.
        value = int(value)
    return msgspec.json.encode(value, order="deterministic")
