"""A cheap check beside linearizability: it needs no search, and names the guilty request at once.

It returns sentences, one per finding; an empty list means that nothing was found. A history that passes it may still be
wrong.
"""

from collections.abc import Iterable
from typing import Any

from paxos_twisted.apps.model import Operation, Rules

FINDINGS_MAX = 20
"""Nobody reads more; a last sentence says how many there were."""


def check_answers(operations: Iterable[Operation[Any, Any]], rules: Rules[Any, Any]) -> list[str]:
    """Each answer is one that the application can give to that request in some state."""
    findings = []
    for operation in operations:
        op, result = operation.op, operation.result
        if result is not None and (wrong := rules.misfit(op, result)) is not None:
            findings.append(f"{_request(operation)}, {rules.say_op(op)}, {wrong}")
    return _bounded(findings)


def _request(operation: Operation[Any, Any]) -> str:
    where = f" (line {operation.call_line})" if operation.call_line else ""
    return f"request {operation.seq} of client {operation.client}{where}"


def _bounded(findings: list[str]) -> list[str]:
    if len(findings) <= FINDINGS_MAX:
        return findings
    return [*findings[:FINDINGS_MAX], f"… and {len(findings) - FINDINGS_MAX} more"]
