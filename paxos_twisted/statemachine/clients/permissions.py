"""Redaction of results, and rejections that name the required permissions."""

from typing import Any

from paxos_twisted.protocol.command import Rejection
from paxos_twisted.statemachine.clients.sessions import FORBIDDEN
from paxos_twisted.statemachine.optional import Redacts
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.users import UserTable, extract_user_id


class PermissionFilter:
    """Filter that tailors results to the permissions of the requesting user."""

    def __init__(self, application: StateMachine, users: UserTable) -> None:
        self._application = application
        self._redacting = application if isinstance(application, Redacts) else None
        self._users = users

    def redact(self, user_id: int, op: Any, result: Any) -> Any:
        """Return the result, redacted unless the user has the operation's `result_permissions`."""
        application = self._redacting
        if application is None or self._users.has_permission(user_id, application.result_permissions(op)):
            return result
        return application.redact(op, result)

    def make_rejection(self, user_id: int, op: Any) -> Rejection:
        """Build a "forbidden" rejection that lists the permissions that a user lacks for `op`."""
        required = tuple(dict.fromkeys(self._application.required_permissions(op)))
        missing = tuple(each for each in required if not self._users.has_permission(user_id, (each,)))
        return Rejection("forbidden", missing or required)  # They may have been granted before this retry.

    def annotate_rejection(self, command: Any, result: Any) -> Any:
        """Add the required permissions to a `FORBIDDEN` result, and return other results unchanged.

        They are derived from the command, so the session table need not cache them.
        """
        if result is not FORBIDDEN:
            return result
        return self.make_rejection(extract_user_id(command.client), command.op)
