"""Human-readable explanations of linearizability violations."""

from collections.abc import Sequence

from paxos_twisted.apps.model import CheckerModel, Operation
from paxos_twisted.checker.history import History
from paxos_twisted.checker.verdict import INCOMPLETE_STAGE, Configuration, Outcome, Verdict, Violation
from paxos_twisted.common.sanitize import escape_control_chars

LISTED_OPERATIONS_MAX = 8
"""Maximum number of operations in each list of an explanation."""


def explain[Op, Result](
    verdict: Verdict[Op, Result], history: History[Op, Result], model: CheckerModel[Op, Result]
) -> list[str]:
    """Return the lines that explain `verdict`, or an empty list if the history passed every check."""
    lines = [f"Finding: {finding}." for finding in verdict.findings]
    if verdict.violation is not None:
        formatter = _ViolationFormatter(history, model)
        lines += formatter.format_violation(verdict.violation, is_conclusive=verdict.outcome is Outcome.VIOLATION)
    if verdict.outcome is Outcome.NOT_CHECKED:
        lines.append(f"Not checked: {verdict.reason}. To check it, define a CheckerModel.")
    if history.incomplete_sources and verdict.outcome is Outcome.VIOLATION:
        lines.append("The history is incomplete, and a missing write can look like a violation.")
    if verdict.stage == INCOMPLETE_STAGE and not history.count("ok"):
        lines.append("The check is inconclusive: no operation returned a result, so there is nothing to check.")
    elif verdict.stage == INCOMPLETE_STAGE:
        lines.append("The check is inconclusive: the recorded events show no violation, but the history is incomplete.")
    elif verdict.outcome is Outcome.UNKNOWN:
        lines.append(
            f"The check is inconclusive: it reached the step limit after {verdict.steps} steps, in stage "
            f"{verdict.stage!r}. Try a higher limit."
        )
    return [escape_control_chars(line) for line in lines]


class _ViolationFormatter[Op, Result]:
    def __init__(self, history: History[Op, Result], model: CheckerModel[Op, Result]) -> None:
        self.history = history
        self.model = model
        self.origin_ns = min((operation.call for operation in history.operations), default=0)

    def format_violation(self, violation: Violation[Op, Result], *, is_conclusive: bool) -> list[str]:
        lines = [
            "No linearization explains this response:"
            if is_conclusive
            else "The pruned search could not explain this response:",
            f"    {self.format_operation(violation.operation)}",
        ]
        if violation.linearized:
            lines.append("Most recent operations linearized before it:")
            lines += self.format_operations(violation.linearized)
        lines.append("State at that point:")
        for index, configuration in enumerate(violation.configurations):
            lines += self.format_configuration(violation, configuration, "    or " if index else "    ")
        if violation.concurrent:
            lines.append(
                "Concurrent operations (no combination of them produces the response):"
                if is_conclusive
                else "Concurrent operations (not all combinations were tried):"
            )
            lines += self.format_operations(violation.concurrent)
        else:
            lines.append("No concurrent operation could have changed the state.")
        if violation.failed:
            lines.append("Failed operations (reported as not applied):")
            lines += self.format_operations(violation.failed)
        if violation.is_projection:
            lines.append("The violation does not depend on the rest of the history.")
        return lines

    def format_configuration(
        self, violation: Violation[Op, Result], configuration: Configuration[Op, Result], indent: str
    ) -> list[str]:
        values = zip(violation.keys, configuration.values, strict=True)
        lines = [indent + ", ".join(self.model.format_value(key, value) for key, value in values)]
        if configuration.linearized:
            lines[0] += ", after applying"
            lines += [f"    {line}" for line in self.format_operations(configuration.linearized)]
        return lines

    def format_operations(self, operations: Sequence[Operation[Op, Result]]) -> list[str]:
        lines = [f"    {self.format_operation(operation)}" for operation in operations[:LISTED_OPERATIONS_MAX]]
        if len(operations) > LISTED_OPERATIONS_MAX:
            lines.append(f"    … and {len(operations) - LISTED_OPERATIONS_MAX} more")
        return lines

    def format_operation(self, operation: Operation[Op, Result]) -> str:
        """Format an operation on one line, with its outcome, client, time interval and source location."""
        outcome: str = operation.outcome if operation.outcome != "open" else "unknown: no response"
        if operation.result is not None:
            outcome = self.model.format_result(operation.op, operation.result)
        elif operation.reason:
            outcome += f": {operation.reason}"
        # Timestamps are optional in a history.
        interval = f", from {self.format_time(operation.call)}" if operation.call or operation.end else ""
        if interval and operation.end is not None:
            interval += f" to {self.format_time(operation.end)}"
        lines = [str(line) for line in (operation.call_line, operation.end_line) if line]
        location = ""
        if lines:
            name = f"{self.history.sources[operation.source]}, " if len(self.history.sources) > 1 else ""
            location = f", {name}line{'s' if len(lines) > 1 else ''} {' and '.join(lines)}"
        return (
            f"{self.model.format_op(operation.op)} -> {outcome} "
            f"[request {operation.seq} of client {operation.client}{interval}{location}]"
        )

    def format_time(self, nanoseconds: int) -> str:
        return f"{(nanoseconds - self.origin_ns) / 1e6:.3f} ms"
