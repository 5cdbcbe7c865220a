"""A linearizability check that uses the decided log as the witness order.

`paxos_twisted_lab.simulator.checks.model` checks results against the log, so only real-time order remains: each request
must take effect in a later slot than every request that completed before it was invoked. This costs a few microseconds
per request. The general search in `paxos_twisted.checker` needs no witness and also runs on a sample of seeds.
"""

from bisect import bisect_left
from typing import Any

from paxos_twisted.apps.model import Model as CheckModel
from paxos_twisted.checker.history import History
from paxos_twisted.checker.linearizability import check_linearizable
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.checks.model import ReferenceModel


def check_order(history: History[Any, Any], model: ReferenceModel, slowest_rate: float = 1.0) -> None:
    """Check that the log order respects real time and that rejected requests had no effect.

    Args:
        history: The operations that clients observed.
        model: The slot and result of each request.
        slowest_rate: The lowest rate of any clock that a node used to measure staleness.

    Raises:
        InvariantError: The log is not a valid linearization of the history.
    """
    acked_slot: Slot = NO_SLOT  # The highest slot of any completed request.
    ack_times: list[tuple[int, Slot]] = []  # (time in ns, slot) for each advance of `acked_slot`.
    acked_at_invocation: dict[tuple[int, int], Slot] = {}  # The value of `acked_slot` when each request was invoked.
    for event in history.events():
        operation = history.operations[event if event >= 0 else ~event]
        key = operation.client, operation.seq
        request = f"request {operation.client}/{operation.seq} ({operation.op!r})"
        if event >= 0:
            acked_at_invocation[key] = acked_slot
            effect = model.first_executions.get(key)
            if effect is not None and effect[0] <= acked_slot:
                raise InvariantError(
                    "linearizability",
                    f"{request} took effect in slot {effect[0]}, below slot {acked_slot}, "
                    "which was already acknowledged",
                    slots=[effect[0], acked_slot],
                    request=f"{operation.client}/{operation.seq}",
                )
            continue
        effect = model.find_effect(operation.client, operation.seq, operation.result)
        if effect is None:
            raise InvariantError(
                "linearizability",
                f"{request} was acknowledged but has no effect",
                request=f"{operation.client}/{operation.seq}",
            )
        if effect[1] != operation.result:
            raise InvariantError(
                "linearizability",
                f"{request} returned {operation.result!r}, but its slot produced {effect[1]!r}",
                request=f"{operation.client}/{operation.seq}",
            )
        for slot, _ in model.reads.get(key, ()):
            if slot < acked_at_invocation[key]:
                raise InvariantError(
                    "linearizability",
                    f"a client reads the state at slot {slot}, although slot "
                    f"{acked_at_invocation[key]} was "
                    f"already acknowledged [{request}]",
                    slots=[slot, acked_at_invocation[key]],
                    request=f"{operation.client}/{operation.seq}",
                )
        if effect[0] > acked_slot:
            acked_slot = effect[0]
            assert operation.end is not None
            ack_times.append((operation.end, acked_slot))
    _check_stale_reads(ack_times, model, slowest_rate)
    for operation in history.operations:
        if operation.outcome == "fail" and (key := (operation.client, operation.seq)) in model.first_executions:
            raise InvariantError(
                "linearizability",
                f"a request was rejected but took effect in slot {model.first_executions[key][0]} [{key}]",
                slots=[model.first_executions[key][0]],
            )


def _check_stale_reads(ack_times: list[tuple[int, Slot]], model: ReferenceModel, slowest_rate: float) -> None:
    """Check that each stale read reflects every request acknowledged before its staleness bound."""
    for time_ms, max_staleness_ms, slot in model.stale_reads:
        since_ns = int((time_ms - max_staleness_ms / slowest_rate) * 1_000_000)
        index = bisect_left(ack_times, (since_ns, NO_SLOT))
        if index and ack_times[index - 1][1] > slot:
            raise InvariantError(
                "linearizability",
                f"a read at {time_ms} ms with a maximum staleness of {max_staleness_ms} "
                f"ms saw slot {slot}, "
                f"although slot {ack_times[index - 1][1]} was acknowledged before that bound",
                slots=[slot, ack_times[index - 1][1]],
                request=f"@{time_ms}",
            )


SEARCH_STEPS_MAX = 100_000
"""The step limit of the search. A few hundred steps usually suffice."""


def search_order(history: History[Any, Any], model: CheckModel[Any, Any], max_steps: int = SEARCH_STEPS_MAX) -> None:
    """Search for any order of the requests that explains all replies.

    Raises:
        InvariantError: No such order exists. An inconclusive search does not raise.
    """
    verdict = check_linearizable(model, history, max_steps)
    if verdict.outcome is Outcome.VIOLATION:
        raise InvariantError("linearizability", f"no order of the requests explains the replies: {verdict.violation!r}")
