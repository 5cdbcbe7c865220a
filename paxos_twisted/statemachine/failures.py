"""Reports of exceptions raised by an application."""

import traceback

import msgspec


class ApplicationFailed(msgspec.Struct, frozen=True, tag=True):
    """The application has raised an exception, which is a mistake in it. Nothing was changed, and the node goes on."""

    place: str
    """apply: an operation was refused because of it, at all replicas. Otherwise what else this node was doing: propose,
    read, feed, log, answer."""
    text: str
    """What was raised where, and at which command."""


def failure_text(error: BaseException, about: object) -> str:
    """For `ApplicationFailed`."""
    raised = "".join(traceback.format_exception(error))
    return f"{repr(about)[:1000]}\n{raised}"
