"""The decision whether a client's generated load may touch real data."""

import sys

import click

from paxos_twisted.apps.reserved import ISOLATING_APPS
from paxos_twisted_client.cli.cli_options import ClientSettings


def confirm_load(application: str, settings: ClientSettings) -> None:
    """Return if the load stays apart from real data, if the cluster is empty, or if the user agrees to change it.

    Raises:
        click.UsageError: Confirmation is needed, but there is no terminal.
        click.Abort: The user declined.
    """
    if application in ISOLATING_APPS:
        return
    from paxos_twisted.admin.occupancy import find_data  # noqa: PLC0415 - keeps startup fast

    if path := settings.find_target_file(application):
        finding = find_data(path, settings.identity)
    else:
        finding = "cannot check whether the cluster is empty, because --endpoints names no HTTP addresses"
    if not finding:
        return
    problem = (
        f"{finding}. The benchmark calls the methods of {application} with random arguments, which can change any data."
    )
    if not sys.stdin.isatty():  # Piped input was not written as an answer to this question.
        raise click.UsageError(f"{problem} To run it anyway, add --real-data.")
    click.confirm(f"{problem[0].upper()}{problem[1:]}\nRun it anyway?", abort=True, err=True)
