"""The stack of a command, which is the same on every replica, in a replay, and after a restart.

A caller can make a command overflow the stack, for example with a text of brackets that it passes to `json.loads`. The
node can treat that as an ordinary failure only if all replicas overflow at the same depth. Their own stacks differ: in
size, in the frames of the node below the command, and in how far the interpreter has optimized the code.

The budget is therefore defined on a new thread, without those optimizations. That takes milliseconds, so a command
first runs where it is, with a much smaller budget::

    attempt with the small budget ── no overflow ──────────────────────────────► its outcome
                 └── an overflow, even a caught one ─► undo ─► run with the full budget ─► that outcome

Whatever fits into the small budget also fits into the full one, with the same outcome. It does not matter that the
replicas disagree on which commands need a second run.

The budget is smaller than a thread's usual stack, for two reasons. What a command has accepted can later be loaded and
indexed on the node's own stack. And `repr` takes quadratic time in the depth, which is several seconds for 8 MiB.
"""

import operator
import re
import sys
from collections.abc import Callable
from functools import cache
from typing import Final

from paxos_twisted.common.limits import STACK_BYTES_MAX, STACK_FRAMES_MAX
from paxos_twisted.common.native_stack import Stacks

_SMALL_BYTES: Final = STACK_BYTES_MAX // 2
_SMALL_FRAMES: Final = 500
"""The small budget includes the node's own frames. A frame needs up to 1 KiB more without optimizations, which must fit
into the difference between the budgets."""

NODE_FRAMES_MAX: Final = 2 * STACK_FRAMES_MAX
"""The recursion limit for an application's code outside of its commands, which must handle all that those accept."""

_RESERVED_CALLS: Final = 20


@cache
def _get_stacks() -> Stacks:
    return Stacks(_SMALL_BYTES)


class SmallBudgetExceededError(Exception):
    """The stack has overflowed during `attempt_with_small_budget`, so the function's outcome is void."""


def attempt_with_small_budget[T](function: Callable[[], T]) -> T:
    """Call a function on this thread. If it returns or raises, it would do the same with any larger stack.

    Raises:
        SmallBudgetExceededError: The stack has overflowed. To save time, an earlier overflow outside of any attempt
            counts too, so a second run must be harmless.
    """
    stacks = _get_stacks()
    limit = stacks.get_limit()
    with stacks.lock:
        outer_frames = sys.getrecursionlimit()
        try:
            try:
                sys.setrecursionlimit(_SMALL_FRAMES)  # This overflows if the caller is already deeper.
                limit.impose()
                result = function()
            finally:
                limit.lift()
                sys.setrecursionlimit(outer_frames)
        except Exception:
            if not stacks.has_overflowed():
                raise
        else:
            if not stacks.has_overflowed():
                return result
    raise SmallBudgetExceededError


def run_with_small_budget[T](function: Callable[[], T]) -> T:
    """Call a function that only one node runs and that gets no second chance, such as the check of a request.

    Raises:
        SmallBudgetExceededError: The stack has overflowed during this call.
    """
    _get_stacks().has_overflowed()
    return attempt_with_small_budget(function)


def run_with_full_budget[T](function: Callable[[], T]) -> T:
    """Call a function with the stack that defines a command's outcome."""
    forget_patterns()
    try:
        return _get_stacks().run_on_new_stack(function, STACK_BYTES_MAX, STACK_FRAMES_MAX)
    finally:
        forget_patterns()


def forget_patterns() -> None:
    """Empty the cache of `re`. Call this after an application's code has run with more than the small budget.

    Compiling a pattern recurses for each nested group, but finding it in the cache does not. A replica that had cached
    a deep pattern would accept a command that overflows on the others.
    """
    re.purge()


class StackReserve:
    """The demand that some stack remains before a table is used.

    How much a table needs depends on its shards and on the inner lists of its indexes, which differ between replicas.
    An overflow in there would strike only some of them, and could leave an index half updated.
    """

    def check(self, calls: int = _RESERVED_CALLS) -> None:
        """Raise `RecursionError` unless the reserve is there."""
        if calls:
            operator.call(self.check, calls - 1)  # A call through C takes native stack as well as a frame.
