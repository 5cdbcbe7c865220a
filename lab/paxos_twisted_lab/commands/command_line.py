"""Options that the commands of paxoscluster share."""

from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click

from paxos_twisted.common.limits import NODES_MAX
from paxos_twisted.config.discovery import LOCAL_DIRECTORY, nearby_directory

Function = TypeVar("Function", bound=Callable[..., Any])


def directory_option(function: Function) -> Function:
    """Add --dir. Without it, a command looks for its cluster as clients do; only `up` makes one here."""
    is_new = function.__name__ == "up"
    return click.option(
        "--dir",
        "directory",
        type=click.Path(file_okay=False, path_type=Path),
        default=LOCAL_DIRECTORY if is_new else nearby_directory,
        envvar="PAXOS_CLUSTER_DIR",
        show_envvar=True,
        help=f"Folder of the cluster. Default: {LOCAL_DIRECTORY if is_new else 'the one in clusters/ that runs'}.",
    )(function)


def f_option(function: Function) -> Function:
    """Add -f."""
    most = (NODES_MAX - 1) // 2
    return click.option(
        "-f", "f", type=click.IntRange(1, most), default=1, show_default=True, help="Nodes that may fail, of 2f+1."
    )(function)
