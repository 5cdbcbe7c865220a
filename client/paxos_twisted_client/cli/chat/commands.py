"""The long-running commands of `chatclient`."""

import json
import secrets
import sys
from collections.abc import Sequence
from random import Random
from typing import Any

import click
from twisted.internet import task
from twisted.internet.defer import Deferred

from paxos_twisted.apps.chat.cli import ChatCli, format_message, generate_body
from paxos_twisted.apps.chat.state_machine import ChatMessage, Posted
from paxos_twisted.apps.struct_json import to_json
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.stdio import OutputError
from paxos_twisted_client.adapters.twisted import close_pool, make_reactor_io
from paxos_twisted_client.cli.cli_options import ClientSettings
from paxos_twisted_client.cli.outcomes import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_UNKNOWN,
    format_outcome,
    get_exit_code,
)
from paxos_twisted_client.cli.pools import make_pool_factory
from paxos_twisted_client.cli.reactor import execute, run_reactor
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.executor import RequestExecutor
from paxos_twisted_client.core.incarnation import RECOVERED


def run_talk(
    app_cli: ChatCli, settings: ClientSettings, count: int, interval: float, words: int, seed: int | None
) -> None:
    is_json = settings.is_json
    make_pool = make_pool_factory(app_cli, settings)
    rng = Random(secrets.randbits(64) if seed is None else seed)

    async def run(reactor: Any) -> int:
        pool = make_pool(make_reactor_io(reactor))
        executor = RequestExecutor(pool)
        code = EXIT_OK
        sent = 0
        while not count or sent < count:
            sent += 1
            op = app_cli.make_post(app_cli.room, generate_body(rng, words))
            request = await execute(executor, op)
            code = max(code, get_exit_code(app_cli, request))
            rtt_ms = (request.finished_ns - request.started_ns) / NS_PER_S * 1000
            if is_json:
                result = to_json(request.result) if request.result is not None else None
                line = {"id": op.id.hex(), "outcome": request.outcome, "result": result, "rtt_ms": round(rtt_ms, 3)}
                click.echo(json.dumps(line))
            elif isinstance(request.result, Posted):
                click.echo(f"{request.result.position} {op.id.hex()} {rtt_ms:.1f} ms: {escape_control_chars(op.body)}")
            else:
                click.echo(f"{op.id.hex()}: {format_outcome(app_cli, request)}", err=True)
            sys.stdout.flush()
            if interval:
                await task.deferLater(reactor, interval)
        await close_pool(pool)
        return code

    run_reactor(run)


def run_listen(
    app_cli: ChatCli, settings: ClientSettings, room: str | None, start: int, count: int, incarnation: str
) -> None:
    is_json = settings.is_json
    make_pool = make_pool_factory(app_cli, settings)

    async def run(reactor: Any) -> int:
        pool = make_pool(make_reactor_io(reactor))
        done: Deferred[int] = Deferred()
        remaining = [count]

        def on_messages(first: int, messages: Sequence[ChatMessage]) -> None:
            try:
                show(first, messages)
            except OutputError as error:  # Exit, because the subscription would only log the error.
                done.errback(error)

        def show(first: int, messages: Sequence[ChatMessage]) -> None:
            for position, message in enumerate(messages, first):
                if done.called:
                    return
                if is_json:
                    click.echo(
                        json.dumps({"position": position, "incarnation": subscription.incarnation} | to_json(message))
                    )
                else:
                    click.echo(format_message(message))
                remaining[0] -= 1
                if not remaining[0]:
                    done.callback(EXIT_OK)
            sys.stdout.flush()

        def on_gap(first: int, stop: int) -> None:
            click.echo(f"(missed {stop - first} messages that are no longer retained)", err=True)

        def on_error(reason: str, text: str) -> None:
            if not done.called and reason != "closed":
                click.echo(f"cannot subscribe: {text}", err=True)
                done.callback(EXIT_FAILED if reason == RECOVERED else EXIT_UNKNOWN)

        subscription = pool.subscribe(
            room or app_cli.room, start, on_messages, on_gap, on_error=on_error, incarnation=incarnation
        )
        try:
            return await done
        finally:
            await close_pool(pool)

    run_reactor(run)
