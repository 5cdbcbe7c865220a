"""Exceptions that an application raises, and which of them stop the node."""

import errno
import traceback
from typing import Final, Self

import msgspec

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


class LimitError(ValueError):
    """A method has exceeded one of its limits. Unlike that of other exceptions, the message is shown to the caller."""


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


def reraise_if_nondeterministic(error: Exception) -> None:
    """Re-raise the exception of a command if it may occur on only some replicas.

    That stops the node, which would otherwise reject a command that the others apply. Any other exception must not stop
    it, because the same command would then stop every node, also after a restart. That includes most uses of `OSError`:
    `datetime.fromtimestamp` raises one for a large number, and `ZoneInfo` for a long name.

    A `RecursionError` depends on the Python version and on the depth of the node's own stack. `DepthLimit` forestalls
    it where it can.
    """
    if isinstance(error, MemoryError | RecursionError):
        raise error
    if isinstance(error, OSError) and type(error.errno) is int and error.errno in _HOST_ERRORS:
        raise error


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
