"""Options shared by the `paxoscluster` commands."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from paxos_twisted.common.limits import NODES_MAX
from paxos_twisted.common.output_file import NamedPath
lazy from paxos_twisted.cli.command_line import READ_ONLY_COMMANDS
lazy from paxos_twisted.config.discovery import LOCAL_DIRECTORY, AmbiguousClusterError, discover_cluster_dir


def directory_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Add the `--dir` option. Every command except `up` defaults to discovering the cluster as clients do."""
    creates_cluster = function.__name__ == "up"
    return click.option(
        "--dir",
        "directory",
        type=NamedPath(is_directory=True),
        default=LOCAL_DIRECTORY if creates_cluster else _discover_directory,
        envvar="PAXOS_CLUSTER_DIR",
        show_envvar=True,
        help=f"Cluster directory. Default: {LOCAL_DIRECTORY if creates_cluster else 'the running one in clusters/'}.",
    )(function)


def _discover_directory() -> Path:
    context = click.get_current_context()
    try:
        return discover_cluster_dir(may_guess=context.resilient_parsing or context.command.name in READ_ONLY_COMMANDS)
    except AmbiguousClusterError as error:
        raise click.UsageError(str(error)) from None


def f_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Add the `-f` option, which sets the number of failures to tolerate."""
    f_max = (NODES_MAX - 1) // 2
    return click.option(
        "-f",
        "f",
        type=click.IntRange(1, f_max),
        default=1,
        show_default=True,
        help="Number of failures to tolerate (2f+1 nodes).",
    )(function)
