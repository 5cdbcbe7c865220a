"""A self-renewing session for the command-line clients, and the formatting of its request outcomes."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from paxos_twisted.apps.cli import AppCli
from paxos_twisted_client.adapters.twisted import send_request
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import FAILED, OK, Request

_log = Logger()

EXIT_OK, EXIT_FAILED, EXIT_USAGE, EXIT_UNKNOWN = 0, 1, 2, 4
"""Exit codes for success, rejection, invalid arguments, and a timeout or unknown outcome."""


class RenewingSession:
    """A session that is replaced transparently when it expires."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._session = pool.open_session()

    async def execute(self, op: Any, idempotency_key: str | None = None) -> Request:
        """Send an operation and return the completed request, whatever its outcome."""
        request = await send_request(self._session, op, idempotency_key)
        if self._session.is_expired:
            self._session = self._pool.renew(self._session)
            if request.outcome == FAILED:  # Not applied, so the new session can safely retry.
                request = await send_request(self._session, op, idempotency_key)
        return request

    def submit(self, op: Any, on_done: Callable[[Request], object]) -> None:
        """Send an operation without waiting, and call `on_done` with the completed request."""
        Deferred.fromCoroutine(self.execute(op)).addCallback(on_done).addErrback(_log_failure)


def _log_failure(failure: Any) -> None:
    _log.failure("request callback failed", failure)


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
    fields: dict[str, Any] = {"outcome": request.outcome, "op": app_cli.op_to_json(request.op)}
    if request.outcome == OK:
        fields["result"] = app_cli.result_to_json(request.result)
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
