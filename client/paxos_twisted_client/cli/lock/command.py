"""`paxosclient etcd lock`, which runs a command under a lock, as `flock` and `consul lock` do."""

import os
import re
import shutil
import sys
from contextlib import suppress
from typing import Any, Final

import click

from paxos_twisted.apps.etcd.limits import LEASE_TTL_MAX_S, LEASE_TTL_MIN_S
from paxos_twisted_client.cli.arguments import DataCommand
from paxos_twisted_client.cli.cli_options import ClientSettings, DurationType, shared_options
lazy from paxos_twisted_client.cli.lock import locked_job

EXIT_NOT_FOUND: Final = 127

_ENV_SHEBANG: Final = re.compile(rb"#![ \t]*\S*/env[ \t]+(?:-S[ \t]*)?(\w[\w.+-]*)(?:\s|$)")
"""The first line of a script that leaves the search for its interpreter to env(1), on an unchanged PATH."""

_SHEBANG_BYTES_MAX: Final = 256

_EXIT_CODES_HELP: Final = """\b
The exit code is that of COMMAND, or one of these:
  0    with --once-per, this period has had its run
  69   the cluster is unreachable, so the lock may be free
  75   the lock is taken
  124  the lock was lost, and COMMAND was terminated
  125  the request was rejected
  126  COMMAND cannot be executed
  127  COMMAND or its interpreter was not found
"""


@click.command("lock", cls=DataCommand, child_index=1, epilog=_EXIT_CODES_HELP)
@click.argument("name")
@click.argument("command", nargs=-1, required=True, metavar="[--] COMMAND [ARG]...")
@click.option(
    "--ttl",
    type=click.IntRange(LEASE_TTL_MIN_S, LEASE_TTL_MAX_S),
    default=10,
    show_default=True,
    metavar="SECONDS",
    help="Time after which the lock is released if this host dies.",
)
@click.option(
    "--wait",
    type=DurationType(),
    help="Maximum time to wait for the lock. Default: no limit, or with --once-per, the rest of the period, but at "
    "least --timeout.",
)
@click.option("--no-wait", is_flag=True, help="Fail at once if the lock is taken.")
@click.option(
    "--once-per",
    type=DurationType(),
    help="Do nothing if any host has started the command in the current period, such as 1h, 1d or 1w.",
)
@click.option("--identifier", metavar="TEXT", help="The name under which others see this holder. Default: HOST:PID.")
@shared_options
@click.pass_obj
def lock_command(
    settings: ClientSettings,
    /,
    *,
    name: str,
    command: tuple[str, ...],
    ttl: int,
    wait: float | None,
    no_wait: bool,
    once_per: float | None,
    identifier: str | None,
    **params: Any,
) -> None:
    """Run a command while holding a lock.

    The options of `lock` precede COMMAND. Every word after COMMAND is passed to it.

    COMMAND gets the fencing token in PAXOS_LOCK_TOKEN. If the lock is lost, COMMAND and its descendants get SIGTERM,
    and then SIGKILL before the lease can expire. Descendants that remain when COMMAND exits are killed too.
    """
    settings.update(params)
    if no_wait and wait is not None:
        raise click.UsageError("--wait and --no-wait are mutually exclusive")
    if not name:
        raise click.UsageError("NAME must not be empty")
    if missing := find_missing_executable(command[0]):
        click.echo(f"{missing}: no such executable", err=True)
        sys.exit(EXIT_NOT_FOUND)
    request = locked_job.LockRequest(name, identifier, ttl, 0 if no_wait else wait, once_per)
    locked_job.run_under_lock(settings, request, command)


def find_missing_executable(program: str) -> str | None:
    """Return the name of the program, or of the interpreter that `env` would start for it, if that is not installed.

    Once `env` runs, its failure cannot be told from that of the job, and would use up the period.
    """
    path = shutil.which(program)
    if path is None:
        return program
    with suppress(OSError), open(path, "rb") as file:  # A program need not be readable.
        if match := _ENV_SHEBANG.match(file.read(_SHEBANG_BYTES_MAX)):
            interpreter = os.fsdecode(match[1])
            return None if shutil.which(interpreter) else interpreter
    return None
