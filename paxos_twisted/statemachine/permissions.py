"""Redaction of results, and rejections that name the required permissions."""

from collections.abc import Iterable, Sequence
from typing import Any

from paxos_twisted.protocol.command import Refusal, Series
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.sessions import FORBIDDEN
from paxos_twisted.statemachine.users import Users


class Rights:
    """Filter that tailors results to the permissions of the requesting user."""

    def __init__(self, application: Application, users: Users) -> None:
        self._application = application
        self._users = users

    def shown(self, user: int, op: Any, result: Any) -> Any:
        """Return the result, redacted unless the user has the operation's `result_permissions`."""
        application = self._application
        return result if self._users.may(user, application.needs_to_see(op)) else application.censored(op, result)

    def execute_series(self, user: int, series: Series[Any]) -> Sequence[Any]:
        """Apply a batch and return its compact results, using a slower path if any must be redacted."""
        application, ops = self._application, series.ops
        if not user or self._users.may(user, {right for op in ops for right in application.needs_to_see(op)}):
            return application.apply_series(ops, series.client)
        return [ops.brief(self.shown(user, op, application.apply(op, series.client))) for op in ops]

    def refusal(self, ops: Iterable[Any]) -> Refusal:
        """Build a "forbidden" rejection that lists the permissions required by `ops`."""
        return Refusal("forbidden", tuple(dict.fromkeys(right for op in ops for right in self._application.needs(op))))

    def told(self, command: Any, result: Any) -> Any:
        """Add the required permissions to a `FORBIDDEN` result, and return other results unchanged.

        They are derived from the command, so the session table need not cache them.
        """
        if result is not FORBIDDEN:
            return result
        return self.refusal(command.ops if type(command) is Series else (command.op,))
