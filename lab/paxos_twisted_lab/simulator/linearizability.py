"""Linearizability by witness: the decided log is the order, so only real time is left to check.

The results are checked against the log by `paxos_twisted_lab.simulator.model`. What remains is that a request takes
effect between its call and its answer: in a slot above those of all requests that were answered before it was called.
This costs a few microseconds a request; the general search of `paxos_twisted.checker` needs no witness and is run on
top now and then.
"""

from bisect import bisect_left
from typing import Any, cast

import msgspec

from paxos_twisted.apps.model import Model as CheckModel
from paxos_twisted.checker.history import History
from paxos_twisted.checker.linearizability import check_linearizable
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.common.limits import SERIES_MAX
from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.statemachine.application import Packed
from paxos_twisted_lab.simulator.invariants import Violation
from paxos_twisted_lab.simulator.model import Model


def check_order(history: History[Any, Any], model: Model, slowest_rate: float = 1.0) -> None:
    """LIN: the order of the log respects real time, and what "certainly failed" has no effect.

    Args:
        history: what the clients saw.
        model: which request took effect where, with which result.
        slowest_rate: of the clocks by which nodes have measured how old their states are.

    Raises:
        Violation: it does not.
    """
    answered: Slot = NO_SLOT  # the highest slot of a request whose answer has been given
    steps: list[tuple[int, Slot]] = []  # when it grew (ns)
    called: dict[tuple[int, int], Slot] = {}  # what was answered when a request was called
    for event in history.events():
        operation = history.operations[event if event >= 0 else ~event]
        key = operation.client, operation.seq
        request = f"request {operation.client}/{operation.seq} ({operation.op!r})"
        if event >= 0:
            called[key] = answered
            effect = model.first.get(key)
            if effect is not None and effect[0] <= answered:
                raise Violation(
                    f"LIN: {request} took effect in slot {effect[0]}, below slot {answered}, which had been answered"
                )
            continue
        effect = model.effect(operation.client, operation.seq, operation.result)
        if effect is None:
            raise Violation(f"LIN: {request} was answered and has no effect")
        if effect[1] != operation.result:
            raise Violation(f"LIN: {request} was answered {operation.result!r}; its slot gave {effect[1]!r}")
        for slot, _ in model.reads.get(key, ()):
            if slot < called[key]:
                raise Violation(
                    f"LIN: a client reads what was so after slot {slot}; slot {called[key]} had been answered before "
                    f"[{request}]"
                )
        if effect[0] > answered:
            answered = effect[0]
            assert operation.end is not None
            steps.append((operation.end, answered))
    _check_old_reads(steps, model, slowest_rate)
    for operation in history.operations:
        if operation.outcome == "fail" and (key := (operation.client, operation.seq)) in model.first:
            raise Violation(f"LIN: a request was refused and yet took effect, in slot {model.first[key][0]} [{key}]")


def _check_old_reads(steps: list[tuple[int, Slot]], model: Model, slowest_rate: float) -> None:
    """LIN for reads that may be old: they have what was answered as long ago as they say."""
    for time_ms, age_ms, slot in model.old_reads:
        since_ns = int((time_ms - age_ms / slowest_rate) * 1_000_000)
        place = bisect_left(steps, (since_ns, NO_SLOT))
        if place and steps[place - 1][1] > slot:
            raise Violation(
                f"LIN: a read at {time_ms} ms might lack the last {age_ms} ms. It was made after slot {slot}, "
                f"and slot {steps[place - 1][1]} had been answered before"
            )


def parts_of_series(history: History[Any, Any], series_type: type[Packed] | None) -> History[Any, Any]:
    """The same history with a request of its own for each operation of a series, as the search takes them.

    They are called together and end together. That nothing comes between them is left to the model.
    """
    if series_type is None:
        return history
    parts: History[Any, Any] = History()
    decode = msgspec.msgpack.Decoder(list[series_type.told_type]).decode  # type: ignore[name-defined]
    for event in history.events():
        operation = history.operations[event if event >= 0 else ~event]
        is_series = type(operation.op) is tuple
        first = operation.seq * SERIES_MAX
        if event >= 0:
            for seq, op in enumerate(operation.op if is_series else (operation.op,), first):
                parts.invoke(operation.process, operation.client, seq, op, operation.call)
        else:
            assert operation.end is not None
            results = (operation.result,)
            if is_series:
                results = series_type.of(operation.op).results(decode(cast(bytes, operation.result)))
            for seq, result in enumerate(results, first):
                parts.ok(operation.process, operation.client, seq, result, operation.end)
    return parts


SEARCH_STEPS = 100_000
"""A history that needs more is left to the witness: usually a few hundred steps are enough."""


def search_order(history: History[Any, Any], model: CheckModel[Any, Any], steps: int = SEARCH_STEPS) -> None:
    """LIN without a witness: some order explains all answers.

    Raises:
        Violation: there is none. (A search that gives up proves nothing and raises nothing.)
    """
    verdict = check_linearizable(model, history, steps)
    if verdict.outcome is Outcome.VIOLATION:
        raise Violation(f"LIN: no order of the requests explains the answers: {verdict.violation!r}")
