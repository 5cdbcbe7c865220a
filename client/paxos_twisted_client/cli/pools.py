"""Creation of connection pools from a command's options."""

from collections.abc import Callable, Sequence

import click

from paxos_twisted.apps.cli import AppCli
from paxos_twisted.common.address import Address
from paxos_twisted.common.principal import OPERATOR
from paxos_twisted_client.cli.cli_options import ClientSettings
from paxos_twisted_client.cli.connection_notices import ConnectionNotices
from paxos_twisted_client.core.cluster_view import ClusterView
from paxos_twisted_client.core.forwarding import ForwardingState
from paxos_twisted_client.core.interfaces import PoolIO
from paxos_twisted_client.core.pool import Pool


def make_pool_factory(app_cli: AppCli, settings: ClientSettings, *, report_outages: bool = True) -> Callable[..., Pool]:
    """Return a function that creates a `Pool` for a command, from its I/O and an optional address order.

    The settings are validated immediately, so that usage errors are reported before the reactor starts. The first pool
    prints its connection notices to stderr, if `report_outages` or `--verbose` is set.
    """
    if settings.is_manual:
        raise click.UsageError(f"manual mode takes neither a command nor --bench; run: {app_cli.program} --manual")
    make_silent_pool = make_silent_pool_factory(app_cli, settings)
    needs_notices = report_outages or settings.is_verbose

    def make_pool(io: PoolIO, addresses: Sequence[Address] | None = None) -> Pool:
        nonlocal needs_notices
        pool = make_silent_pool(io, addresses)
        if needs_notices:
            needs_notices = False
            ConnectionNotices(pool, lambda text: click.echo(f"({text})", err=True), verbose=settings.is_verbose)
        return pool

    return make_pool


def make_silent_pool_factory(app_cli: AppCli, settings: ClientSettings) -> Callable[..., Pool]:
    target = settings.resolve_target(app_cli.application)
    identity = settings.identity
    timeouts = settings.get_timeouts()
    loss = settings.loss
    max_staleness_ms = settings.max_staleness_ms
    forward = settings.forward
    if identity is not None and identity.user not in ("", OPERATOR):
        app_cli.set_default_user(identity.user)

    def make_pool(io: PoolIO, addresses: Sequence[Address] | None = None) -> Pool:
        return Pool(
            target.addresses if addresses is None else addresses,
            cluster=target.cluster,
            application=target.application,
            timeouts=timeouts,
            identity=identity,
            max_staleness_ms=max_staleness_ms,
            view=ClusterView(forwarding=ForwardingState(is_forced=forward)),
            io=io._replace(loss=loss, tunnel=target.tunnel),
        )

    return make_pool
