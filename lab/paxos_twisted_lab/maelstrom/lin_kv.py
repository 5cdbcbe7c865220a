"""The linearizable key-value store: judged by our checker, and explained with as few requests as possible."""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from random import Random
from typing import Any, ClassVar, Final

import msgspec

from paxos_twisted.apps.kv.model import ABSENT, KvModel
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Different, Done, Get, KvOp, KvResult, Put, Value
from paxos_twisted.apps.model import State
from paxos_twisted.checker.history import History, write_history
from paxos_twisted.checker.linearizability import check_linearizable
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import check_recorded
from paxos_twisted_lab.maelstrom.history import Call, Json, Undecided, Wrong
from paxos_twisted_lab.maelstrom.services import DIFFERENT, MISSING
from paxos_twisted_lab.maelstrom.workloads import VALUES_FROM, Workload

BUDGET_STEPS: Final = 1_000_000
"""Some seconds."""

RIVALS: Final = 3
"""Other writes that a picture shows, when reads contradict each other."""

SHORTEN_STEPS: Final = 20_000
"""For each attempt to leave something out."""

KEYS_AT_ONCE: Final = 2
REQUESTS_PER_KEY: Final = 40
"""Then it is let alone, so that no search is long."""


class Rules(KvModel):
    """Those of our own store. But "it holds something else" may also be said of a key that does not exist."""

    def step(self, state: State, op: KvOp, result: KvResult | None) -> State | None:
        """As in the base class."""
        if isinstance(op, CompareAndSet) and result == Different(True) and state == (ABSENT,):
            return state
        return super().step(state, op, result)


class LinKv(Workload):
    """A store that behaves like one machine."""

    name = "lin-kv"
    about = "hold keys and values like one machine"
    answers: ClassVar = {"read": "value", "write": "", "cas": ""}
    trials = ("calm", "late", "lossy", "cut", "crash")

    def __init__(self, rng: Random) -> None:
        super().__init__(rng)
        self._asked = 0
        self._newest: dict[int, Any] = {}
        """Key -> what it held lately, as far as clients know."""
        self._again: list[int] = []
        """Keys that are to be read."""

    def draw(self) -> Json:
        """A read, a write or a change of a key that others use as well."""
        if self._again:
            return {"type": "read", "key": self._again.pop()}
        turn = self._asked // (KEYS_AT_ONCE * REQUESTS_PER_KEY)
        key = KEYS_AT_ONCE * turn + self.rng.randrange(KEYS_AT_ONCE)
        self._asked += 1
        value = VALUES_FROM + self._asked
        kind = self.rng.random()
        if kind < 0.4:
            return {"type": "read", "key": key}
        if kind < 0.7 or key not in self._newest:
            return {"type": "write", "key": key, "value": value}
        return {"type": "cas", "key": key, "from": self._newest[key], "to": value}

    def look_back(self) -> None:
        """Read all keys."""
        self._again = list(self._newest)

    @property
    def is_looking_back(self) -> bool:
        """Some are not read yet."""
        return bool(self._again)

    def on_answer(self, call: Call) -> None:
        """Remember what a key holds."""
        if call.reply is not None and call.is_done:
            value = {**call.body, **call.reply}.get("to" if call.kind == "cas" else "value")
            if value is not None:
                self._newest[call.body["key"]] = value

    def judge(self, calls: Sequence[Call]) -> None:
        """There is an order of all requests that explains every answer."""
        history = history_of(calls)
        verdict = check_recorded(Rules(), history, BUDGET_STEPS)
        if verdict.outcome is Outcome.UNKNOWN:
            raise Undecided("too many requests were open at once to tell whether the answers are right")
        if verdict.outcome is Outcome.VIOLATION:
            assert verdict.violation is not None
            key = verdict.violation.keys[0]
            on_key = [call for call in calls if str(call.body["key"]) == key]
            found = shortest(on_key)
            values = {_bytes(value): value for call in found for value in _values(call)}
            written = [call for call in on_key if _changed(call) is not None and _bytes(_changed(call)) in values]
            refused = [call for call in written if _result(call) is None and not call.is_open]
            if all(_changed(call) is None for call in found):  # they only looked: where does it come from?
                found += [*written, *_rivals(on_key, written, found)] if len(found) > 1 and written else written
            names = {(call.client, call.number) for call in [*found, *refused]}
            raise Wrong(
                "a request was refused, and carried out all the same"
                if refused
                else "no order of these requests explains all answers",
                [call for call in calls if (call.client, call.number) in names],
                list(values.values()),
            )

    @staticmethod
    def as_history(calls: Sequence[Call]) -> bytes:
        """As `paxosctl check-history` reads it."""
        return b"".join(write_history(history_of(calls), Rules()))


def history_of(calls: Iterable[Call]) -> History[KvOp, KvResult]:
    """The same calls, as our checker knows them."""
    history: History[KvOp, KvResult] = History()
    moments: list[tuple[int, bool, Call]] = []
    for call in calls:
        moments.append((call.begun_ns, False, call))
        if call.ended_ns is not None:
            moments.append((call.ended_ns, True, call))
    for time_ns, is_end, call in sorted(moments, key=lambda moment: moment[:2]):
        name = call.client, call.client, call.number
        result = _result(call)
        if not is_end:
            history.invoke(*name, _op(call), time_ns)
        elif result is not None:
            history.ok(*name, result, time_ns)
        elif call.is_open:
            history.unknown(*name, "timeout", time_ns)
        else:
            history.fail(*name, "error", time_ns)
    return history


def shortest(calls: Sequence[Call]) -> list[Call]:
    """Leave out what is not needed to see that these calls, all on one key, contradict each other."""
    known = [call for call in calls if _result(call) is not None or call.is_open]
    found = [_shortened(_first_wrong(known, rules), rules) for rules in (Rules(), Rules(fresh=False))]
    return min((some for some in found if some), key=len, default=known)


def _rivals(calls: Sequence[Call], written: Sequence[Call], looks: Sequence[Call]) -> list[Call]:
    """The last writes that may have come behind these, and before those who looked had their answers."""
    begin_ns = min(call.begun_ns for call in written)
    end_ns = max(call.ended_ns or 0 for call in looks)
    writes = [call for call in _rest(calls, written) if _changed(call) is not None and call.begun_ns <= end_ns]
    return [call for call in writes if call.is_open or (call.is_done and (call.ended_ns or 0) >= begin_ns)][-RIVALS:]


def _first_wrong(calls: Sequence[Call], rules: Rules) -> list[Call]:
    """Up to the first answer that contradicts others. If the key may have held anything before, also only from the last
    moment on from which they still do. Nothing, if all may be right."""
    if not _is_wrong(calls, rules):
        return []
    moments = sorted({call.ended_ns for call in calls if call.ended_ns is not None})
    end = moments[bisect_left(moments, True, hi=len(moments) - 1, key=lambda end: _is_wrong(_until(calls, end), rules))]
    calls = _until(calls, end)
    if rules.fresh:
        return calls
    moments = sorted({call.begun_ns for call in calls})
    later = bisect_left(moments, True, lo=1, key=lambda begin: not _is_wrong(_since(calls, begin), rules))
    return _since(calls, moments[later - 1])


def _until(calls: Iterable[Call], end_ns: int) -> list[Call]:
    """What was known then."""
    return [
        call if call.ended_ns is not None and call.ended_ns <= end_ns else _open(call)
        for call in calls
        if call.begun_ns <= end_ns
    ]


def _since(calls: Iterable[Call], begin_ns: int) -> list[Call]:
    """What began then or later, and what may have been done then or later."""
    return [
        call if call.begun_ns >= begin_ns else _open(call)
        for call in calls
        if call.begun_ns >= begin_ns or (call.ended_ns or begin_ns) >= begin_ns
    ]


def _open(call: Call) -> Call:
    return msgspec.structs.replace(call, ended_ns=None, reply=None)


def _shortened(left: list[Call], rules: Rules) -> list[Call]:
    """If the whole could be put in order, so could what is left: what only looked may go, a cas may count as a write,
    and a value may go with all that is known of it, its write and whoever saw or replaced it. But values stay if
    somebody saw that a key did *not* hold something.
    """

    def leave_out(fewer: list[Call]) -> None:
        nonlocal left
        if _is_wrong(fewer, rules):
            left = fewer

    for call in reversed(left):
        if _changed(call) is None:
            leave_out(_rest(left, [call]))
    for call in left:
        if call.kind == "cas" and _changed(call) is not None:
            write = {"type": "write", "key": call.body["key"], "value": call.body["to"]}
            weaker = msgspec.structs.replace(call, body=write)
            leave_out([weaker if one is call else one for one in left])
    if not any(_result(call) == Different(True) for call in left):
        for value in [_changed(call) for call in reversed(left)]:
            if value is not None:
                leave_out(_rest(left, _all_about(left, value)))
    return left


def _is_wrong(calls: Iterable[Call], rules: Rules) -> bool:
    return check_linearizable(rules, history_of(calls), SHORTEN_STEPS).outcome is Outcome.VIOLATION


def _rest(calls: Sequence[Call], some: Sequence[Call]) -> list[Call]:
    gone = {id(call) for call in some}
    return [call for call in calls if id(call) not in gone]


def _all_about(calls: Sequence[Call], value: Any) -> list[Call]:
    """Everything that a value has to do with, and what came of that."""
    found = [call for call in calls if value in _values(call)]
    for changed in [_changed(call) for call in found]:
        if changed is not None and changed != value:
            found += _all_about(_rest(calls, found), changed)
    return found


def _changed(call: Call) -> Any:
    """The value that a key may hold because of this call; None: it only looks."""
    if call.kind == "read" or isinstance(_result(call), Different):
        return None
    return call.body["to" if call.kind == "cas" else "value"]


def _values(call: Call) -> list[Any]:
    """What a call wrote, or saw."""
    seen = [call.body[name] for name in ("from", "to", "value") if name in call.body]
    if call.kind == "read" and call.reply is not None and call.is_done:
        seen.append(call.reply["value"])
    return [value for value in seen if value is not None]


def _op(call: Call) -> KvOp:
    body, key = call.body, str(call.body["key"])
    match call.kind:
        case "read":
            return Get(key)
        case "write":
            return Put(key, _bytes(body["value"]))
        case _:
            return CompareAndSet(key, _bytes(body["from"]), _bytes(body["to"]))


def _result(call: Call) -> KvResult | None:
    """What the answer says of the store; None: nothing."""
    if call.reply is None:
        return None
    if call.code == MISSING and call.kind != "write":
        return Value(None) if call.kind == "read" else Different(False)
    if call.code == DIFFERENT and call.kind == "cas":
        return Different(True)
    if not call.is_done:
        return None
    if call.kind == "read":
        value = call.reply["value"]
        return Value(None if value is None else _bytes(value))
    return Done()


def _bytes(value: Any) -> bytes:
    if isinstance(value, float) and value.is_integer():  # some languages know no other numbers
        value = int(value)
    return msgspec.json.encode(value, order="deterministic")
