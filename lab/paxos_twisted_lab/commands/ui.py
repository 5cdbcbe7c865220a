"""`paxoscluster ui`: the web UI server."""

import secrets
from functools import partial
from pathlib import Path
from typing import Final

import click
from twisted.internet.error import CannotListenError

from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.commands.command_line import directory_option
from paxos_twisted_lab.webui.bank import BankView
from paxos_twisted_lab.webui.cluster import ClusterView, is_cluster_running
from paxos_twisted_lab.webui.gallery import GallerySession, ReplayCache
from paxos_twisted_lab.webui.lessons import GAMES_DIR, LESSONS_DIR, load_lessons
from paxos_twisted_lab.webui.play import make_lesson_view
from paxos_twisted_lab.webui.server import View, make_site
from paxos_twisted_lab.webui.simulation import SimulationSession

DEFAULT_PORT: Final = 7090


@click.command()
@click.option(
    "--lessons",
    "lesson_dirs",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    multiple=True,
    help="Directory of additional lessons.",
)
@click.option(
    "--port",
    type=click.IntRange(0, 65_535),
    default=DEFAULT_PORT,
    show_default=True,
    help="Port to listen on, or 0 for any free port.",
)
@directory_option
def ui(lesson_dirs: tuple[Path, ...], port: int, directory: Path) -> None:
    """Serve a web UI for observing and testing the cluster.

    The simulation, lessons, games and gallery do not require a running cluster.
    """
    reactor, key = monotonic_reactor(), secrets.token_urlsafe(12)
    try:
        sections: dict[str, View] = {
            "cluster": ClusterView(directory),
            "bank": BankView(directory),
            "simulation": SimulationSession,
            "lessons": make_lesson_view(load_lessons((LESSONS_DIR, *lesson_dirs))),
            "play": make_lesson_view(load_lessons([GAMES_DIR])),
            "gallery": partial(GallerySession, ReplayCache(reactor)),
        }
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    site = make_site(sections, key, lambda: "cluster" if is_cluster_running(directory) else "simulation")
    try:
        listener = reactor.listenTCP(port, site, interface="127.0.0.1")
    except CannotListenError as error:
        raise ClusterError(f"port {port} is in use; choose another one with --port") from error
    click.echo(f"http://127.0.0.1:{listener.getHost().port}/#{key}   (press Ctrl-C to stop)")
    reactor.run()
