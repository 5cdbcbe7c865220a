"""`auctionclient`: the command-line client for auctions, including automatic bidders."""

import sys
from typing import Any, Final

import click

from paxos_twisted.apps.auction.cli import AuctionCli
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted.config.option_aliases import CLIENT_ALIASES, OptionAlias, expand_aliases
from paxos_twisted_client.cli.cli_options import ClientSettings, DurationType, shared_options
from paxos_twisted_client.cli.main import build_cli
from paxos_twisted_client.limits import BENCH_CLIENTS_MAX
lazy from paxos_twisted_client.cli.auction import commands as auction_commands
lazy from paxos_twisted_client.cli.auction import screen as auction_screen

AUCTION_CLI: Final = AuctionCli()

cli = build_cli(AUCTION_CLI, lambda: auction_screen.AuctionScreen)

OPTION_ALIASES: Final = CLIENT_ALIASES | {"-id": OptionAlias("--id"), "-uid": OptionAlias("--id")}


@cli.command()
@shared_options
@AUCTION_CLI.add_identity_options
@click.option(
    "--count", type=click.IntRange(1, BENCH_CLIENTS_MAX), default=10, show_default=True, help="Number of bidders."
)
@click.option(
    "--interval",
    "interval",
    type=DurationType(),
    default=0.5,
    help="Mean delay between a bidder's bids.  [default: 500ms]",
)
@click.option("--seed", type=int, envvar="PAXOS_SEED", help="Seed for the random bids and delays.")
@click.pass_obj
def bidders(settings: ClientSettings, /, count: int, interval: float, seed: int | None, **params: Any) -> None:
    """Run automatic bidders until the auction closes.

    Print the winner and check the result against every acknowledged bid. Exit with code 3 if they are inconsistent.
    With --output json, also list the successful bids. Unless --auction is given or the cluster has the lab profile,
    start the auction paxos-test/bidders and bid in that.
    """
    settings.update(params)
    auction_commands.run_bidders(AUCTION_CLI, settings, count, interval, seed)


@cli.command()
@shared_options
@AUCTION_CLI.add_identity_options
@click.option("--interval", type=DurationType(), default=1.0, help="Polling interval.  [default: 1s]")
@click.pass_obj
def watch(settings: ClientSettings, /, interval: float, **params: Any) -> None:
    """Poll the auction's status until it closes."""
    settings.update(params)
    auction_commands.run_watch(AUCTION_CLI, settings, interval)


@standard_streams()
def main() -> None:
    """Run `auctionclient`."""
    cli.main(expand_aliases(sys.argv[1:], OPTION_ALIASES), prog_name=AUCTION_CLI.program)
