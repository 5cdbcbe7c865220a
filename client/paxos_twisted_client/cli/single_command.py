"""Execution of one command. It uses the blocking adapter, because importing Twisted takes longer than a request."""

import json
import os
import signal
import sys
from collections.abc import Callable
from time import monotonic_ns
from typing import IO, Any

import click

from paxos_twisted.apps.cli import AppCli
from paxos_twisted.common.stdio import OutputError, report_output_error
from paxos_twisted_client.adapters.blocking import WAIT_MAX_S, Channel
from paxos_twisted_client.cli.cli_options import ClientSettings
from paxos_twisted_client.cli.outcomes import (
    EXIT_OK,
    CommandCall,
    exit_interrupted,
    format_outcome,
    get_exit_code,
    outcome_to_json,
)
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import Request


def run_command(
    app_cli: AppCli, settings: ClientSettings, make_pool: Callable[..., Pool], op: Any, idempotency_key: str | None
) -> int:
    """Execute `op`, print its outcome and return the exit code."""
    is_json = settings.is_json
    channel = Channel(make_pool)
    call = CommandCall(op, idempotency_key)
    try:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        channel.executor.start(call, monotonic_ns())
        while not call.is_done:
            channel.loop.run_once(WAIT_MAX_S)
        return _report(app_cli, call.request, channel.executor.pool.leader, is_json=is_json)
    except KeyboardInterrupt:
        exit_interrupted()
    finally:
        channel.loop.close()


def _report(app_cli: AppCli, request: Request, leader: str, *, is_json: bool) -> int:
    code = get_exit_code(app_cli, request)
    try:
        if is_json:
            click.echo(json.dumps(outcome_to_json(app_cli, request, leader)))
        elif code == EXIT_OK:
            _print_result(app_cli, request)
        else:
            click.echo(
                click.style(format_outcome(app_cli, request), fg="red"), err=True, color=_supports_color(sys.stderr)
            )
    except OutputError as error:
        # Do not report a rejection for a request that was applied, or a script might retry and apply it twice.
        output_error_code = report_output_error(
            error, "the request was applied, but the result" if code == EXIT_OK else "the result"
        )
        return code or output_error_code
    return code


def _print_result(app_cli: AppCli, request: Request) -> None:
    op, result = request.op, request.result
    raw = None if sys.stdout.isatty() else app_cli.format_raw(op, result)
    if raw is None:
        click.echo(app_cli.format_result(op, result))
    else:
        click.echo(raw, nl=False)
    if note := app_cli.format_note(op, result):
        click.echo(note, err=True)


def _supports_color(stream: IO[str]) -> bool:
    return stream.isatty() and not os.environ.get("NO_COLOR")
