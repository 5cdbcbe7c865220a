"""Validation of individual results, as a cheap complement to the linearizability check.

This check needs no search and identifies the offending request directly. A history that passes it may still violate
linearizability.
"""

from collections.abc import Iterable
from typing import Any

from paxos_twisted.apps.model import CheckerModel, Operation

FINDINGS_MAX = 20
"""Maximum number of findings to list. A final entry reports how many were omitted."""


def check_results(operations: Iterable[Operation[Any, Any]], model: CheckerModel[Any, Any]) -> list[str]:
    """Return a message for each result that the application cannot produce for its request in any state."""
    findings = []
    for operation in operations:
        op, result = operation.op, operation.result
        if result is not None and (problem := model.validate_result(op, result)) is not None:
            findings.append(f"{_describe_request(operation)}, {model.format_op(op)}, {problem}")
    return _truncate(findings)


def _describe_request(operation: Operation[Any, Any]) -> str:
    location = f" (line {operation.call_line})" if operation.call_line else ""
    return f"request {operation.seq} of client {operation.client}{location}"


def _truncate(findings: list[str]) -> list[str]:
    if len(findings) <= FINDINGS_MAX:
        return findings
    return [*findings[:FINDINGS_MAX], f"… and {len(findings) - FINDINGS_MAX} more"]
