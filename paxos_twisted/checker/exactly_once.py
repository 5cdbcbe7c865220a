"""Validation of individual results, as a cheap complement to the linearizability check.

This check needs no search and identifies the offending request directly. A history that passes it may still violate
linearizability.
"""

from collections.abc import Iterable
from typing import Any

from paxos_twisted.apps.model import Operation, Rules

FINDINGS_MAX = 20
"""Maximum number of findings to list. A final entry reports how many were omitted."""


def check_answers(operations: Iterable[Operation[Any, Any]], rules: Rules[Any, Any]) -> list[str]:
    """Return a message for each result that the application cannot produce for its request in any state."""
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
