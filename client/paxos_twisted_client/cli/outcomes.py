"""The outcomes of requests, as the command-line clients report them."""

from typing import Any, NoReturn

import click

from paxos_twisted.apps.cli import AppCli
from paxos_twisted.common.stdio import EXIT_INTERRUPTED
from paxos_twisted.common.types import ClientId
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.executor import OperationCall
from paxos_twisted_client.core.incarnation import RECOVERED
from paxos_twisted_client.core.session import FAILED, OK, Request
from paxos_twisted_client.exceptions import RejectedError

EXIT_OK, EXIT_FAILED, EXIT_USAGE, EXIT_UNKNOWN = 0, 1, 2, 4
"""Exit codes for success, rejection, invalid arguments, and a timeout or unknown outcome."""


class CommandCall(OperationCall):
    """A call that keeps its request, because the command-line clients print more than the result."""

    _request: Request | None = None

    def on_request_done(self, request: Request) -> None:
        self._request = request

    @property
    def request(self) -> Request:
        """The last request of the finished call, or a failed one if the executor sent none."""
        if self._request is not None:
            return self._request
        request = Request(ClientId(0), 0, self.op, 0, self.on_request_done)
        request.outcome = FAILED
        request.reason = self.error.reason if isinstance(self.error, RejectedError) else RECOVERED
        request.text = str(self.error).removeprefix("not applied: ")
        return request


def get_exit_code(app_cli: AppCli, request: Request) -> int:
    """Return the process exit code for a completed request."""
    if request.outcome == OK:
        return EXIT_OK if app_cli.succeeded(request.op, request.result) else EXIT_FAILED
    if request.outcome == FAILED and request.reason not in {"timeout", "overloaded", "disk-full"}:
        return EXIT_FAILED
    return EXIT_UNKNOWN


def format_outcome(app_cli: AppCli, request: Request) -> str:
    """Return a human-readable description of a completed request's outcome."""
    if request.outcome == OK:
        return app_cli.format_result(request.op, request.result)
    if request.outcome == FAILED:
        return f"not applied: {request.text}"
    return f"unknown: the request may or may not have been applied; {request.text}"


def outcome_to_json(app_cli: AppCli, request: Request, node: str) -> dict[str, Any]:
    """Convert a completed request to the object printed by `--output json`."""
    fields: dict[str, Any] = {"outcome": request.outcome, "op": app_cli.to_output_json(request.op, is_result=False)}
    if request.outcome == OK:
        fields["result"] = app_cli.to_output_json(request.result, is_result=True)
        if app_cli.is_rejected(request.op, request.result):
            fields["text"] = app_cli.format_result(request.op, request.result)
    else:
        fields["reason"] = request.reason
        fields["text"] = request.text
    fields |= {
        "client": request.client,
        "seq": request.seq,
        "attempts": request.attempts,
        "rtt_ms": round((request.finished_ns - request.started_ns) / NS_PER_S * 1000, 3),
        "node": node,
    }
    return fields


def exit_interrupted() -> NoReturn:
    """Exit after a signal."""
    click.echo("interrupted: requests in flight may or may not have been executed", err=True)
    raise SystemExit(EXIT_INTERRUPTED) from None
