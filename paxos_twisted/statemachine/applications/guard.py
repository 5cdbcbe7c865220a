"""The environment in which the methods of a custom application run.

Ordinary Python can depend on the process, and can change things that nothing replicates. The guard removes those
possibilities where that can be done for a single call. Tests look for the rest, by replaying the log in another
process.
"""

import decimal
import sys
from collections.abc import Callable, Mapping, Sequence
from contextvars import Token
from functools import cached_property
from typing import Any, Final

from paxos_twisted.common.caching import cache_by_class
from paxos_twisted.common.limits import STACK_FRAMES_MAX
from paxos_twisted.statemachine.applications.attributes import STATE_HINT, Helper
from paxos_twisted.statemachine.applications.fingerprint import read_code
from paxos_twisted.statemachine.applications.recursion import DepthLimit
from paxos_twisted.statemachine.stack_budget import (
    NODE_FRAMES_MAX,
    SmallBudgetExceededError,
    StackReserve,
    attempt_with_small_budget,
    run_with_full_budget,
)
from paxos_twisted.statemachine.tables.scope import MethodScope, running_scope

DECIMAL_CONTEXT: Final = decimal.Context(
    prec=28,
    rounding=decimal.ROUND_HALF_EVEN,
    Emin=-999_999,
    Emax=999_999,
    capitals=1,
    clamp=0,
    flags=[],
    traps=[decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow],
)
"""Python's default context. The actual one belongs to a thread, and any code that has run there may have changed it."""

Environment = tuple[Token[MethodScope | None], decimal.Context, int | None]
"""The running scope, the decimal context and Python's recursion limit, unless a stack budget has set that."""


class MethodGuard:
    """The guard of one instance of an application.

    Args:
        definition: The application's class.
        scope: The scope of its tables, which has the rules of the cluster's format.
    """

    def __init__(self, definition: type, scope: MethodScope) -> None:
        self.helpers: Sequence[Helper] = ()
        """The mutable objects that hold the application's tables, once they have been found."""
        self.has_budget = False
        """Whether the application's code is running within a stack budget."""
        self._definition = definition
        self._scope = scope

    @cached_property
    def _depth_limit(self) -> DepthLimit:
        """The recursion limit. It is created on demand, because clients never run a method."""
        return _get_depth_limit(self._definition)

    def run(self, name: str, method: Callable[..., Any], arguments: Mapping[str, Any], *, is_query: bool) -> Any:
        """Call a command, a query or `on_upgrade`, and return its result.

        Raises:
            RuntimeError: The method has written to an unregistered table, or has changed a helper object.
            LimitError: A command has recursed too deeply. A query may end in a `RecursionError` instead.
        """
        rules = self._scope.rules
        is_limited = rules.isolates_methods and not is_query and name in self._depth_limit.recursive_names
        outer = self.enter()
        try:
            if is_limited:
                value = self._depth_limit.run(method, arguments, may_catch=rules.has_stack_budget)
            else:
                value = method(**arguments)
        finally:
            changed = self.leave(outer)
        if changed:
            raise RuntimeError(f"{name} changed {changed}, which would not be replicated; {STATE_HINT}")
        return value

    def run_with_budget[T](self, function: Callable[[], T], undo: Callable[[], object]) -> T:
        """Call a function that runs the application's code for a logged command. See `stack_budget`.

        Args:
            function: The function, which may be called twice.
            undo: Reverts the effects of the first call.
        """
        if self.has_budget or not self._scope.rules.has_stack_budget:
            return function()
        try:
            self.has_budget = True
            return attempt_with_small_budget(function)
        except SmallBudgetExceededError:
            pass
        finally:
            self.has_budget = False
        undo()
        try:
            self.has_budget = True
            self._scope.limit(StackReserve())
            return run_with_full_budget(function)
        finally:
            self._scope.limit(None)
            self.has_budget = False

    def enter(self) -> Environment:
        """Set up the environment for the application's code, and return the one that `leave` must restore."""
        recursion_limit = None if self.has_budget else sys.getrecursionlimit()
        outer = running_scope.set(self._scope), decimal.getcontext(), recursion_limit
        if self._scope.rules.isolates_methods:
            decimal.setcontext(DECIMAL_CONTEXT.copy())
        if recursion_limit is not None:
            sys.setrecursionlimit(NODE_FRAMES_MAX if self._scope.rules.has_stack_budget else STACK_FRAMES_MAX)
        return outer

    def leave(self, outer: Environment) -> str:
        """Restore the environment and the helper objects. Return the path of a helper that was changed, or ""."""
        token, decimal_context, recursion_limit = outer
        running_scope.reset(token)
        decimal.setcontext(decimal_context)
        if recursion_limit is not None:
            sys.setrecursionlimit(recursion_limit)
        # Format 8 keeps such a change. Undoing it here would change the results of logged commands.
        if not (self.helpers and self._scope.rules.isolates_methods):
            return ""
        changed = [helper.path for helper in self.helpers if helper.restore()]
        return changed[0] if changed else ""


@cache_by_class
def _get_depth_limit(definition: type) -> DepthLimit:
    return DepthLimit(read_code(definition).sources)
