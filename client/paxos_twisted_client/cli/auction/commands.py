"""The long-running commands of `auctionclient`."""

import json
import secrets
import sys
from random import Random
from typing import Any

import click
from twisted.internet import task
from twisted.internet.defer import Deferred, gatherResults

from paxos_twisted.apps.auction.cli import BIDDERS_AUCTION, AuctionCli, format_status
from paxos_twisted.apps.auction.operations import Status
from paxos_twisted.apps.auction.state_machine import AuctionStatus
from paxos_twisted_client.adapters.twisted import close_pool, make_reactor_io, send_request
from paxos_twisted_client.cli.auction.bidders import Bidder, build_report
from paxos_twisted_client.cli.cli_options import ClientSettings
from paxos_twisted_client.cli.outcomes import EXIT_OK, EXIT_UNKNOWN, format_outcome, get_exit_code
from paxos_twisted_client.cli.pools import make_pool_factory
from paxos_twisted_client.cli.reactor import run_reactor


def run_bidders(app_cli: AuctionCli, settings: ClientSettings, count: int, interval: float, seed: int | None) -> None:
    is_json = settings.is_json
    make_pool = make_pool_factory(app_cli, settings)
    rng = Random(secrets.randbits(64) if seed is None else seed)
    is_test_auction = not (app_cli.has_explicit_auction or settings.resolve_target(app_cli.application).is_lab)
    if is_test_auction:
        click.echo(f"(bidding in {BIDDERS_AUCTION}; --auction selects a real auction)", err=True)
        app_cli.auction = BIDDERS_AUCTION

    async def run(reactor: Any) -> int:
        pools = [make_pool(make_reactor_io(reactor)) for _ in range(count)]
        if is_test_auction:
            start = await send_request(pools[0].open_session(), app_cli.make_start())
            if start.result is None:  # If the start is declined, the auction is already open, and the bidders join it.
                click.echo(f"cannot start {BIDDERS_AUCTION}: {format_outcome(app_cli, start)}", err=True)
                await close_pool(pools[0])
                return get_exit_code(app_cli, start)
        auto_bidders = [
            Bidder(
                reactor,
                pool,
                app_cli.auction,
                f"{app_cli.bidder}-{index + 1}" if count > 1 else app_cli.bidder,
                interval,
                Random(rng.randrange(2**62)),
            )
            for index, pool in enumerate(pools)
        ]
        await gatherResults([Deferred.fromCoroutine(bidder.run()) for bidder in auto_bidders])
        final_status = await send_request(pools[0].open_session(), Status(app_cli.auction))
        for pool in pools:
            await close_pool(pool)
        if not isinstance(final_status.result, AuctionStatus):
            click.echo(
                f"no result: {final_status.text or app_cli.format_result(final_status.op, final_status.result)}",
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
        if not summary["findings"] and not summary["success"]:
            click.echo("inconclusive: the auction accepted no bid, so there is nothing to verify", err=True)
            return EXIT_UNKNOWN
        return 3 if summary["findings"] else EXIT_OK

    run_reactor(run)


def run_watch(app_cli: AuctionCli, settings: ClientSettings, interval: float) -> None:
    make_pool = make_pool_factory(app_cli, settings)

    async def run(reactor: Any) -> int:
        pool = make_pool(make_reactor_io(reactor))
        session = pool.open_session()
        while True:
            request = await send_request(session, app_cli.make_status())
            if not isinstance(request.result, AuctionStatus):
                click.echo(request.text or app_cli.format_result(request.op, request.result), err=True)
                await close_pool(pool)
                return EXIT_UNKNOWN if request.result is None else 1
            click.echo(format_status(request.result))
            sys.stdout.flush()
            if not request.result.is_live:
                await close_pool(pool)
                return EXIT_OK
            await task.deferLater(reactor, interval)

    run_reactor(run)
