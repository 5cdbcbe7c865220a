"""Reports of exceptions raised by an application."""

import traceback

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


def format_failure(error: BaseException, context: object) -> str:
    """Format an exception and the value being processed for `ApplicationFailed.text`."""
    formatted_traceback = "".join(traceback.format_exception(error))
    return f"{repr(context)[:1000]}\n{formatted_traceback}"
