"""The decision whether a client's generated load may touch real data."""

import os
import subprocess
import sys
from pathlib import Path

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
    if path := settings.find_target_file(application):
        finding = _find_data(path, settings)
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


def _find_data(config: Path, settings: ClientSettings) -> str:
    """Return why the cluster may hold data, or "" if it is empty.

    The check is a program of its own, because the admin API's client loads the engines, which this package must not.
    """
    identity = settings.identity
    if identity is None or not identity.token:
        return _run_check(config, {"PAXOS_IDENTITY": settings.identity_path} if settings.identity_path else {})
    problems = [
        _run_check(config, {"PAXOS_IDENTITY": "", "PAXOS_TOKEN": token})
        for token in (identity.token, *identity.fallback_tokens)
    ]
    return problems[0] if all(problems) else ""


def _run_check(config: Path, variables: dict[str, str]) -> str:
    environment = os.environ | variables
    command = [sys.executable, "-P", "-m", "paxos_twisted.admin.occupancy", str(config)]
    check = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=environment, check=False)
    if not check.returncode:
        return ""
    return os.fsdecode(check.stdout).strip() or "cannot check whether the cluster is empty"
