"""`paxosclient counter.py …`: the client program of an application that has none of its own."""

import click

from paxos_twisted import __version__
from paxos_twisted.apps.cli_option import ApplicationType
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted_client.cli.main import client_program


@click.command(context_settings={"help_option_names": ["-h", "--help"], "allow_interspersed_args": False})
@click.version_option(__version__, "-V", "--version", prog_name="paxosclient")
@click.argument("application", type=ApplicationType(), metavar="APPLICATION")
@click.argument("words", nargs=-1, type=click.UNPROCESSED)
def cli(application: str, words: tuple[str, ...]) -> None:
    """Be a client of your own application.

    APPLICATION is the path of a Python file, or the name of an installed module. docs/new-application.md shows how to
    write one. `paxosclient APPLICATION --help` lists its commands.
    """
    app = APPLICATIONS[application]
    client_program(app.words()).main(words, prog_name=app.program)


@standard_streams()
def main() -> None:
    """The console script."""
    cli.main(prog_name="paxosclient")
