"""A linearizability check that uses the decided log as the witness order.

`paxos_twisted_lab.simulator.model` checks results against the log, so only real-time order remains: each request must
take effect in a later slot than every request that completed before it was invoked. This costs a few microseconds per
request. The general search in `paxos_twisted.checker` needs no witness and also runs on a sample of seeds.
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
    """Check that the log order respects real time and that rejected requests had no effect.

    Args:
        history: The operations that clients observed.
        model: The slot and result of each request.
        slowest_rate: The lowest rate of any clock that a node used to measure staleness.

    Raises:
        InvariantError: The log is not a valid linearization of the history.
    """
    answered: Slot = NO_SLOT  # The highest slot of any completed request.
    steps: list[tuple[int, Slot]] = []  # (time in ns, slot) for each advance of `acked_slot`.
    called: dict[tuple[int, int], Slot] = {}  # The value of `acked_slot` when each request was invoked.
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
    """Check that each stale read reflects every request acknowledged before its staleness bound."""
    for time_ms, age_ms, slot in model.old_reads:
        since_ns = int((time_ms - age_ms / slowest_rate) * 1_000_000)
        place = bisect_left(steps, (since_ns, NO_SLOT))
        if place and steps[place - 1][1] > slot:
            raise Violation(
                f"LIN: a read at {time_ms} ms might lack the last {age_ms} ms. It was made after slot {slot}, "
                f"and slot {steps[place - 1][1]} had been answered before"
            )


def parts_of_series(history: History[Any, Any], series_type: type[Packed] | None) -> History[Any, Any]:
    """Return the history with each batch split into one request per operation, as the search requires.

    The operations share the batch's invocation and completion times. The reference model checks their atomicity.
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
"""The step limit of the search. A few hundred steps usually suffice."""


def search_order(history: History[Any, Any], model: CheckModel[Any, Any], steps: int = SEARCH_STEPS) -> None:
    """Search for any order of the requests that explains all replies.

    Raises:
        InvariantError: No such order exists. An inconclusive search does not raise.
    """
    verdict = check_linearizable(model, history, steps)
    if verdict.outcome is Outcome.VIOLATION:
        raise Violation(f"LIN: no order of the requests explains the answers: {verdict.violation!r}")
