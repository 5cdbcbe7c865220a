"""`paxoscluster page`: the page server, in the foreground."""

import secrets
from pathlib import Path
from typing import Final

import click
from twisted.internet.error import CannotListenError

from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.commands.command_line import directory_option
from paxos_twisted_lab.webui.bank import BankPart
from paxos_twisted_lab.webui.cluster import ClusterPart
from paxos_twisted_lab.webui.lessons import GAMES, LESSONS, load
from paxos_twisted_lab.webui.play import part
from paxos_twisted_lab.webui.server import Part, make_page_site

PORT: Final = 7090


@click.command()
@click.option(
    "--lessons",
    "folders",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    multiple=True,
    help="A folder with more lessons.",
)
@click.option("--port", type=click.IntRange(0, 65_535), default=PORT, show_default=True, help="0: any free one.")
@directory_option
def page(folders: tuple[Path, ...], port: int, directory: Path) -> None:
    """Watch, use and break the cluster in a browser.

    The lessons, and a game against the engine, need no cluster.
    """
    try:
        parts: dict[str, Part] = {
            "cluster": ClusterPart(directory),
            "bank": BankPart(directory),
            "lessons": part(load((LESSONS, *folders))),
            "play": part(load([GAMES])),
        }
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    reactor, key = monotonic_reactor(), secrets.token_urlsafe(12)
    try:
        listening = reactor.listenTCP(port, make_page_site(parts, key), interface="127.0.0.1")
    except CannotListenError as error:
        raise ClusterError(f"port {port} is in use; choose another one with --port") from error
    click.echo(f"http://127.0.0.1:{listening.getHost().port}/#{key}   (ctrl-C stops it)")
    reactor.run()
