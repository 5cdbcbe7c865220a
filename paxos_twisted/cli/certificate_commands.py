"""paxosctl certs: the certificates with which nodes and users prove who they are."""

import datetime as dt

import click
from rich import box
from rich.console import Console
from rich.table import Table

from paxos_twisted.cli.command_line import EXIT_CODES, Settings, fail, print_json, with_settings
from paxos_twisted.config.certificates import make_certificates
from paxos_twisted.security.identity import IdentityError, day


@click.command(epilog=EXIT_CODES)
@click.argument("action", type=click.Choice(["show", "make", "renew"]), default="show")
@click.argument("users", nargs=-1, metavar="[USER]...")
@with_settings
def certs(settings: Settings, action: str, users: tuple[str, ...]) -> None:
    """Show the certificates of a cluster, or make some.

    \b
      paxosctl certs            whom they name, and when they end
      paxosctl certs make       make what the nodes of the configuration lack, and what ends soon
      paxosctl certs make ann   … and one for ann: give her ca.crt, ann.crt and ann.key
      paxosctl certs renew      make all anew, except for the authority

    They are in the folder `certs` beside the configuration. To make them, its ca.key is needed. Nodes notice new files
    within seconds, and need no restart.
    """
    from paxos_twisted.security.ca import issued  # noqa: PLC0415 (its library takes a while to load)

    config = settings.config()
    try:
        if action != "show":
            made = make_certificates(config, users, anew=action == "renew")
            click.echo(f"made: {', '.join(made)}" if made else "nothing to do", err=True)
        found = issued(config.certs)
    except (IdentityError, OSError, ValueError) as error:
        fail(str(error))
    if not found:
        fail(f"there are no certificates in {config.certs}; make some: paxosctl certs make")
    if settings.is_json:
        print_json([{"name": one.name, "uri": one.uri, "ends": one.ends} for one in found])
        return
    table = Table("file", "names", "ends", "", box=box.SIMPLE_HEAD, pad_edge=False)
    for one in found:
        left = one.ends - dt.datetime.now(dt.UTC)
        cluster, *who = one.uri.removeprefix("spiffe://").split("/")
        names = " ".join(who) or f"cluster {cluster}"
        table.add_row(f"{one.name}.crt", names, day(one.ends.timestamp()), "" if left.days >= 30 else "soon")
    Console(markup=False, highlight=False).print(table)
