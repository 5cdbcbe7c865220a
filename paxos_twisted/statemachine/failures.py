"""Reports of exceptions raised by an application."""

import traceback

import msgspec


class ApplicationFailed(msgspec.Struct, frozen=True, tag=True):
    """An event reporting that the application raised an exception. The state is unchanged and the node continues."""

    place: str
    """The activity that failed.

    With "apply", every replica rejected the operation. The others are local to this node: "propose", "read",
    "subscription", "log" and "reply".
    """
    text: str
    """The offending command and the traceback."""


def failure_text(error: BaseException, about: object) -> str:
    """Format an exception and the value being processed for `ApplicationFailed.text`."""
    raised = "".join(traceback.format_exception(error))
    return f"{repr(about)[:1000]}\n{raised}"
