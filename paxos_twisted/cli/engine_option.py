"""The `--engine` option shared by the programs that create clusters."""

from typing import Final

import click

from paxos_twisted.common.types import ENGINE_NAMES

new_engine_option: Final = click.option(
    "--engine",
    type=click.Choice(ENGINE_NAMES),
    help="Default: multipaxos, or primary-backup without a quorum for an auction with the lab profile.",
)
"""The `--engine` option of the commands that generate a configuration. Its default is None."""
