"""The `--engine` option. It has a module of its own, because listing the engines imports them."""

from typing import Final

import click

from paxos_twisted.consensus.registry import ENGINES

new_engine_option: Final = click.option(
    "--engine",
    type=click.Choice(list(ENGINES)),
    help="Default: multipaxos, or primary-backup without a quorum for an auction with the lab profile.",
)
"""The `--engine` option of the commands that generate a configuration. Its default is None."""
