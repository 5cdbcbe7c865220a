"""`chatclient`: the command-line client for the chat, including its automatic mode."""

import sys
from typing import Any, Final

import click

from paxos_twisted.apps.chat.cli import ChatCli
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted.config.option_aliases import CLIENT_ALIASES, OptionAlias, expand_aliases
from paxos_twisted_client.cli.cli_options import ClientSettings, DurationType, shared_options
from paxos_twisted_client.cli.main import build_cli
lazy from paxos_twisted_client.cli.chat import commands as chat_commands
lazy from paxos_twisted_client.cli.chat import screen as chat_screen

CHAT_CLI: Final = ChatCli()

cli = build_cli(CHAT_CLI, lambda: chat_screen.ChatScreen)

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

    Print one line per message with its position, ID and round-trip time. Without --room, the messages go to
    paxos-test/hall, or to hall if the cluster has the lab profile.
    """
    settings.update(params)
    room = CHAT_CLI.choose_load_room(real_data=settings.resolve_target(CHAT_CLI.application).is_lab)
    if room != CHAT_CLI.room:
        click.echo(f"(posting to {room}; --room selects a real room)", err=True)
        CHAT_CLI.room = room
    chat_commands.run_talk(CHAT_CLI, settings, count, interval, words, seed)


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
    chat_commands.run_listen(CHAT_CLI, settings, room, start, count, incarnation)


@standard_streams()
def main() -> None:
    """Run `chatclient`."""
    cli.main(expand_aliases(sys.argv[1:], OPTION_ALIASES), prog_name=CHAT_CLI.program)
