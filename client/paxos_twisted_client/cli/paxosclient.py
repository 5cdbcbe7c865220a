"""`paxosclient`: the generic command-line client for custom applications."""

import click

from paxos_twisted import __version__
from paxos_twisted.apps.cli_option import ApplicationType
from paxos_twisted.common.stdio import standard_streams
lazy from paxos_twisted.apps.cli import load_app_cli
lazy from paxos_twisted.apps.registry import APPLICATIONS
lazy from paxos_twisted_client.cli.lock.command import lock_command
lazy from paxos_twisted_client.cli.main import build_cli


@click.command(context_settings={"help_option_names": ["-h", "--help"], "allow_interspersed_args": False})
@click.version_option(__version__, "-V", "--version", prog_name="paxosclient")
@click.argument("application", type=ApplicationType(), metavar="APPLICATION")
@click.argument("args", nargs=-1, type=click.UNPROCESSED)
def cli(application: str, args: tuple[str, ...]) -> None:
    """Run the client for a custom application.

    APPLICATION is the path to a Python file or the name of an installed module; see `paxosctl guide new-application`.
    Run `paxosclient APPLICATION --help` to list its commands. With `etcd`, they include `lock`.
    """
    app = APPLICATIONS[application]
    group = build_cli(load_app_cli(app))
    if app.name == "etcd":
        group.add_command(lock_command)
    group.main(args, prog_name=app.program)


@standard_streams()
def main() -> None:
    """Run `paxosclient`."""
    cli.main(prog_name="paxosclient")
