"""Reports of exceptions raised by an application."""

import traceback
from typing import Self

import msgspec


class ApplicationFailed(msgspec.Struct, frozen=True, tag=True):
    """An event reporting that the application raised an exception. The state is unchanged and the node continues."""

    phase: str
    """The activity that failed.

    With "apply", every replica rejected the operation. The others are local to this node: "propose", "read",
    "subscription", "log" and "metrics".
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
    """Re-raise `error` if it may occur on only some replicas. That stops the node, which would otherwise diverge.

    An `OSError` without an errno, such as `PermissionError("not the owner")`, does not come from the operating system.
    """
    if isinstance(error, MemoryError | RecursionError) or (isinstance(error, OSError) and type(error.errno) is int):
        raise error


def format_failure(error: BaseException, context: object) -> str:
    """Format an exception and the value being processed for `ApplicationFailed.text`."""
    formatted_traceback = "".join(traceback.format_exception(error))
    try:
        description = repr(context)[:1000]
    except Exception:  # An argument has a faulty `__repr__`.
        description = type(context).__name__
    return f"{description}\n{formatted_traceback}"
