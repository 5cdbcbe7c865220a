"""Exceptions that an application raises, and which of them stop the node."""

import errno
import traceback
from typing import Final, Self

import msgspec

from paxos_twisted.common.limits import QUERY_SECONDS_MAX
from paxos_twisted.common.native_stack import is_stack_overflow
from paxos_twisted.statemachine.rules import Rules

_FRAMES_MAX: Final = 50
"""The number of innermost frames in a logged traceback. That of a runaway recursion has a thousand."""

_HOST_ERRORS: Final = frozenset(
    {
        errno.EAGAIN,
        errno.ECONNREFUSED,
        errno.ECONNRESET,
        errno.EDQUOT,
        errno.EHOSTUNREACH,
        errno.EINTR,
        errno.EIO,
        errno.EMFILE,
        errno.ENETUNREACH,
        errno.ENFILE,
        errno.ENOBUFS,
        errno.ENOMEM,
        errno.ENOSPC,
        errno.EPIPE,
        errno.EROFS,
        errno.ESTALE,
        errno.ETIMEDOUT,
    }
)
"""The errors that report the condition of a host, as opposed to a bad argument."""


class Rejected(Exception):  # noqa: N818 - `DeclinedError` is its counterpart in the client
    """Raise this to decline a request. Its writes are undone, and the caller gets a `DeclinedError`.

    Args:
        reason: A short error code for programs, such as "taken".
        text: A message for people. The default is `reason`.
    """

    def __init__(self, reason: str, text: str = "") -> None:
        super().__init__(text or reason)
        self.reason = reason


class LimitError(ValueError):
    """A method has exceeded one of its limits. Unlike that of other exceptions, the message is shown to the caller."""


QUERY_TIMEOUT_REASON: Final = "too-slow"
QUERY_TIMEOUT_TEXT: Final = f"the query exceeded the time limit of {QUERY_SECONDS_MAX} s"


class QueryTimeoutError(LimitError):
    """A query has run for too long."""


class ApplicationFailed(msgspec.Struct, frozen=True, tag=True):
    """An event reporting that the application raised an exception. The state is unchanged and the node continues."""

    phase: str
    """The activity that failed.

    Three happen on every replica: "apply" rejects an operation, "timer" drops a timer, and "upgrade" undoes
    `on_upgrade`. The others are local to this node: "propose", "read", "subscription", "log" and "metrics".
    """
    text: str
    """The offending command and the traceback."""
    error_type: str
    """The name of the exception's class."""

    @classmethod
    def from_exception(cls, phase: str, error: BaseException, context: object) -> Self:
        """Describe an exception that was raised while processing `context`."""
        return cls(phase, format_failure(error, context), type(error).__name__)


def reraise_if_local(error: Exception, rules: Rules) -> None:
    """Re-raise the exception of a command if it reports the condition of this host.

    That stops the node without a reply, because it would otherwise reject a command that the others apply. Any other
    exception must not stop it, because the same command would then stop every node, also after a restart. That includes
    most uses of `OSError`: `datetime.fromtimestamp` raises one for a large number, and `ZoneInfo` for a long name.
    """
    if is_stack_overflow(error):
        is_local = not rules.has_stack_budget
    elif isinstance(error, OSError):
        is_local = type(error.errno) is int and error.errno in _HOST_ERRORS
    else:
        is_local = isinstance(error, MemoryError) or (isinstance(error, ImportError) and rules.distrusts_host)
    if is_local:
        raise error


def may_differ_elsewhere(error: Exception, rules: Rules) -> bool:
    """Return whether another replica may have applied a command that has failed here, although this node continues.

    Replicas have the same stack budget, but another processor or build of Python fits a little more into it. An
    `OSError` may concern a file that only some hosts have. The comparison of states stops a node that does differ.
    """
    is_from_system = isinstance(error, SystemError) or (isinstance(error, OSError) and type(error.errno) is int)
    return is_stack_overflow(error) or (is_from_system and rules.distrusts_host)


def describe_for_caller(error: Exception) -> str:
    """Return what a client may learn about an exception. Its message could contain another user's data."""
    return str(error) if isinstance(error, LimitError) else type(error).__name__


def format_failure(error: BaseException, context: object) -> str:
    """Format an exception and the value being processed for `ApplicationFailed.text`."""
    formatted_traceback = "".join(traceback.format_exception(error, limit=-_FRAMES_MAX))
    try:
        description = repr(context)[:1000]
    except Exception:  # An argument has a faulty `__repr__`.
        description = type(context).__name__
    return f"{description}\n{formatted_traceback}"
