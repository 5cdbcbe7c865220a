"""The environment in which the methods of a custom application run.

Ordinary Python can depend on the process, and can change things that nothing replicates. The guard removes those
possibilities where that can be done for a single call. Tests look for the rest, by replaying the log in another
process.
"""

import decimal
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any, Final

from paxos_twisted.common.caching import cache_by_class
from paxos_twisted.statemachine.attributes import STATE_HINT, Helper
from paxos_twisted.statemachine.fingerprint import read_code
from paxos_twisted.statemachine.recursion import DepthLimit
from paxos_twisted.statemachine.scope import guarded_method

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


class MethodGuard:
    """The guard of one instance of an application.

    Args:
        definition: The application's class.
        helpers: The mutable objects that hold its tables.
    """

    def __init__(self, definition: type, helpers: Sequence[Helper]) -> None:
        self._definition = definition
        self._helpers = helpers

    @cached_property
    def _depth_limit(self) -> DepthLimit:
        """The recursion limit. It is created on demand, because clients never run a method."""
        return _get_depth_limit(self._definition)

    def run(self, name: str, method: Callable[..., Any], arguments: Mapping[str, Any], *, is_query: bool) -> Any:
        """Call a method, and return its result.

        Raises:
            RuntimeError: The method has written to an unregistered table, or has changed a helper object.
            LimitError: A command has recursed too deeply. A query may end in a `RecursionError` instead.
        """
        is_limited = not is_query and name in self._depth_limit.recursive_names
        context = decimal.getcontext()
        decimal.setcontext(DECIMAL_CONTEXT.copy())
        token = guarded_method.set(name)
        try:
            value = self._depth_limit.run(method, arguments) if is_limited else method(**arguments)
        finally:
            guarded_method.reset(token)
            decimal.setcontext(context)
            changed = [helper.path for helper in self._helpers if helper.restore()] if self._helpers else ()
        if changed:
            raise RuntimeError(f"{name} changed {changed[0]}, which would not be replicated; {STATE_HINT}")
        return value


@cache_by_class
def _get_depth_limit(definition: type) -> DepthLimit:
    return DepthLimit(read_code(definition).sources)
