"""`chatclient`: the command-line client for the chat, including its automatic mode."""

import json
import secrets
import sys
from collections.abc import Sequence
from random import Random
from typing import Any, Final

import click
from twisted.internet import task
from twisted.internet.defer import Deferred

from paxos_twisted.apps.chat.cli import ChatCli, format_message, generate_body
from paxos_twisted.apps.chat.state_machine import Message, Posted
from paxos_twisted.apps.struct_json import to_json
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.stdio import OutputError, standard_streams
from paxos_twisted.config.option_aliases import CLIENT_ALIASES, OptionAlias, expand_aliases
from paxos_twisted_client.adapters.twisted import close_pool
from paxos_twisted_client.cli.chat_screen import ChatScreen
from paxos_twisted_client.cli.cli_options import ClientSettings, DurationType, shared_options
from paxos_twisted_client.cli.main import build_cli, make_pool_factory
from paxos_twisted_client.cli.outcomes import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_UNKNOWN,
    format_outcome,
    get_exit_code,
)
from paxos_twisted_client.cli.reactor import execute, run_reactor
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.executor import RequestExecutor
from paxos_twisted_client.core.incarnation import RECOVERED

CHAT_CLI: Final = ChatCli()

cli = build_cli(CHAT_CLI, ChatScreen)

OPTION_ALIASES: Final = CLIENT_ALIASES | {"-uid": OptionAlias("--name")}


@cli.command()
@shared_options
@CHAT_CLI.add_identity_options
@click.option("--count", type=click.IntRange(0), default=0, help="Number of messages, or 0 for no limit.  [default: 0]")
@click.option("--interval", type=DurationType(), default=0.0, help="Delay after each reply.  [default: none]")
@click.option("--words", type=click.IntRange(1, 100), default=6, show_default=True, help="Words per message.")
@click.option("--seed", type=int, envvar="PAXOS_SEED", help="Seed for the random words.")
@click.pass_obj
def talk(settings: ClientSettings, /, count: int, interval: float, words: int, seed: int | None, **params: Any) -> None:
    """Post random messages, one at a time.

    Print one line per message with its position, ID and round-trip time.
    """
    settings.update(params)
    is_json = settings.is_json
    make_pool = make_pool_factory(CHAT_CLI, settings)
    rng = Random(secrets.randbits(64) if seed is None else seed)

    async def run(reactor: Any) -> int:
        pool = make_pool(reactor)
        executor = RequestExecutor(pool)
        code, sent = EXIT_OK, 0
        while not count or sent < count:
            sent += 1
            op = CHAT_CLI.make_post(CHAT_CLI.room, generate_body(rng, words))
            request = await execute(executor, op)
            code = max(code, get_exit_code(CHAT_CLI, request))
            rtt_ms = (request.finished_ns - request.started_ns) / NS_PER_S * 1000
            if is_json:
                result = to_json(request.result) if request.result is not None else None
                line = {"id": op.id.hex(), "outcome": request.outcome, "result": result, "rtt_ms": round(rtt_ms, 3)}
                click.echo(json.dumps(line))
            elif isinstance(request.result, Posted):
                click.echo(f"{request.result.position} {op.id.hex()} {rtt_ms:.1f} ms: {escape_control_chars(op.body)}")
            else:
                click.echo(f"{op.id.hex()}: {format_outcome(CHAT_CLI, request)}", err=True)
            sys.stdout.flush()
            if interval:
                await task.deferLater(reactor, interval)
        await close_pool(pool)
        return code

    run_reactor(run)


@cli.command()
@shared_options
@CHAT_CLI.add_identity_options
@click.argument("room", required=False)
@click.option(
    "--from", "start", type=int, default=-20, help="Start position; negative values count from the end.  [default: -20]"
)
@click.option(
    "--count", type=click.IntRange(0), default=0, help="Exit after this many messages, or 0 for no limit.  [default: 0]"
)
@click.option("--incarnation", default="", help="Cluster incarnation that --from refers to, as in the JSON output.")
@click.pass_obj
def listen(
    settings: ClientSettings, /, room: str | None, start: int, count: int, incarnation: str, **params: Any
) -> None:
    """Print messages in ROOM as they arrive, like tail -f."""
    if start > 0 and not incarnation:
        click.echo("(without --incarnation, messages are skipped if the cluster has been restored since)", err=True)
    settings.update(params)
    is_json = settings.is_json
    make_pool = make_pool_factory(CHAT_CLI, settings)

    async def run(reactor: Any) -> int:
        pool = make_pool(reactor)
        done: Deferred[int] = Deferred()
        remaining = [count]

        def on_messages(first: int, messages: Sequence[Message]) -> None:
            try:
                show(first, messages)
            except OutputError as error:  # Exit, because the subscription would only log the error.
                done.errback(error)

        def show(first: int, messages: Sequence[Message]) -> None:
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
            room or CHAT_CLI.room, start, on_messages, on_gap, on_error=on_error, incarnation=incarnation
        )
        try:
            return await done
        finally:
            await close_pool(pool)

    run_reactor(run)


@standard_streams()
def main() -> None:
    """Run `chatclient`."""
    cli.main(expand_aliases(sys.argv[1:], OPTION_ALIASES), prog_name=CHAT_CLI.program)
