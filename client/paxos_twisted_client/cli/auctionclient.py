"""`auctionclient`: the command-line client for auctions, including automatic bidders."""

import json
import secrets
import sys
from random import Random
from typing import Any, Final

import click
from twisted.internet import task
from twisted.internet.defer import Deferred, gatherResults

from paxos_twisted.apps.auction.cli import AuctionCli, format_status
from paxos_twisted.apps.auction.state_machine import AuctionStatus, Status
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted.config.option_aliases import CLIENT_ALIASES, OptionAlias, expand_aliases
from paxos_twisted_client.adapters.twisted import close_pool, send_request
from paxos_twisted_client.cli.auction_screen import AuctionScreen
from paxos_twisted_client.cli.bidders import Bidder, build_report
from paxos_twisted_client.cli.cli_options import ClientSettings, DurationType, shared_options
from paxos_twisted_client.cli.main import build_cli, make_pool_factory
from paxos_twisted_client.cli.outcomes import EXIT_OK, EXIT_UNKNOWN
from paxos_twisted_client.cli.reactor import run_reactor
from paxos_twisted_client.limits import BENCH_CLIENTS_MAX

AUCTION_CLI: Final = AuctionCli()

cli = build_cli(AUCTION_CLI, AuctionScreen)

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
    With --output json, also list the successful bids.
    """
    settings.update(params)
    is_json = settings.is_json
    make_pool = make_pool_factory(AUCTION_CLI, settings)
    rng = Random(secrets.randbits(64) if seed is None else seed)

    async def run(reactor: Any) -> int:
        pools = [make_pool(reactor) for _ in range(count)]
        auto_bidders = [
            Bidder(
                reactor,
                pool,
                AUCTION_CLI.auction,
                f"{AUCTION_CLI.bidder}-{index + 1}" if count > 1 else AUCTION_CLI.bidder,
                interval,
                Random(rng.randrange(2**62)),
            )
            for index, pool in enumerate(pools)
        ]
        await gatherResults([Deferred.fromCoroutine(bidder.run()) for bidder in auto_bidders])
        final_status = await send_request(pools[0].open_session(), Status(AUCTION_CLI.auction))
        for pool in pools:
            await close_pool(pool)
        if not isinstance(final_status.result, AuctionStatus):
            click.echo(
                f"no result: {final_status.text or AUCTION_CLI.format_result(final_status.op, final_status.result)}",
                err=True,
            )
            return EXIT_UNKNOWN if final_status.result is None else 1
        summary = build_report(final_status.result, auto_bidders)
        if is_json:
            click.echo(json.dumps(summary, indent=2))
        else:
            click.echo(format_status(final_status.result))
            click.echo(
                f"{count} bidders made {summary['bids']} bids: {summary['success']} succeeded, "
                f"{summary['fail']} failed, {summary['exception']} exceptions, "
                f"{summary['unknown']} without a reply; "
                f"{summary['reconnects']} reconnects"
            )
            for finding in summary["findings"]:
                click.echo(click.style(finding, fg="red"), err=True)
        sys.stdout.flush()
        return 3 if summary["findings"] else EXIT_OK

    run_reactor(run)


@cli.command()
@shared_options
@AUCTION_CLI.add_identity_options
@click.option("--interval", type=DurationType(), default=1.0, help="Polling interval.  [default: 1s]")
@click.pass_obj
def watch(settings: ClientSettings, /, interval: float, **params: Any) -> None:
    """Poll the auction's status until it closes."""
    settings.update(params)
    make_pool = make_pool_factory(AUCTION_CLI, settings)

    async def run(reactor: Any) -> int:
        pool = make_pool(reactor)
        session = pool.open_session()
        while True:
            request = await send_request(session, AUCTION_CLI.make_status())
            if not isinstance(request.result, AuctionStatus):
                click.echo(request.text or AUCTION_CLI.format_result(request.op, request.result), err=True)
                await close_pool(pool)
                return EXIT_UNKNOWN if request.result is None else 1
            click.echo(format_status(request.result))
            sys.stdout.flush()
            if not request.result.is_live:
                await close_pool(pool)
                return EXIT_OK
            await task.deferLater(reactor, interval)

    run_reactor(run)


@standard_streams()
def main() -> None:
    """Run `auctionclient`."""
    cli.main(expand_aliases(sys.argv[1:], OPTION_ALIASES), prog_name=AUCTION_CLI.program)
