"""What a user is told: only what he may see of a result, and which rights he lacks if he is refused."""

from collections.abc import Iterable, Sequence
from typing import Any

from paxos_twisted.protocol.command import Refusal, Series
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.sessions import FORBIDDEN
from paxos_twisted.statemachine.users import Users


class Rights:
    """Those that users have, beside those that the operations of an application need."""

    def __init__(self, application: Application, users: Users) -> None:
        self._application = application
        self._users = users

    def shown(self, user: int, op: Any, result: Any) -> Any:
        """What this user may see of a result."""
        application = self._application
        return result if self._users.may(user, application.needs_to_see(op)) else application.censored(op, result)

    def execute_series(self, user: int, series: Series[Any]) -> Sequence[Any]:
        """The results as this user may see them. That takes longer, if he may not see all."""
        application, ops = self._application, series.ops
        if not user or self._users.may(user, {right for op in ops for right in application.needs_to_see(op)}):
            return application.apply_series(ops, series.client)
        return [ops.brief(self.shown(user, op, application.apply(op, series.client))) for op in ops]

    def refusal(self, ops: Iterable[Any]) -> Refusal:
        """It names the rights that these operations need."""
        return Refusal("forbidden", tuple(dict.fromkeys(right for op in ops for right in self._application.needs(op))))

    def told(self, command: Any, result: Any) -> Any:
        """The result; with the rights that the operation needs, if it was forbidden. (They follow from it, so that
        nobody has to keep them.)"""
        if result is not FORBIDDEN:
            return result
        return self.refusal(command.ops if type(command) is Series else (command.op,))
