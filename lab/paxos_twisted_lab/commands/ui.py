"""`paxoscluster ui`: the web UI server."""

import secrets
from functools import partial
from pathlib import Path
from typing import Final

import click
lazy from twisted.internet import error as twisted_errors

from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted.common.user_path import UserPath
from paxos_twisted_lab.commands.command_line import directory_option
from paxos_twisted_lab.harness.backend import ClusterError
lazy from paxos_twisted.transport import errors as network_errors
lazy from paxos_twisted_lab.webui import bank, cluster, gallery, lessons, play, server, simulation

DEFAULT_PORT: Final = 7090


@click.command()
@click.option(
    "--lessons",
    "lesson_dirs",
    type=UserPath(exists=True, file_okay=False),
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
    reactor = monotonic_reactor()
    key = secrets.token_urlsafe(12)
    try:
        built_in = lessons.load_lessons([lessons.LESSONS_DIR])
        added = lessons.load_lessons(lesson_dirs, taken_names=built_in)
        sections: dict[str, server.View] = {
            "cluster": cluster.ClusterView(directory),
            "bank": bank.BankView(directory),
            "simulation": simulation.SimulationSession,
            "lessons": play.make_lesson_view(reactor, built_in, added),
            "play": play.make_lesson_view(reactor, lessons.load_lessons([lessons.GAMES_DIR]), {}),
            "gallery": partial(gallery.GallerySession, gallery.ReplayCache(reactor)),
        }
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    site = server.make_site(sections, key, lambda: "cluster" if cluster.is_cluster_running(directory) else "simulation")
    try:
        listener = reactor.listenTCP(port, site, interface="127.0.0.1")
    except twisted_errors.CannotListenError as error:
        reason = network_errors.describe_network_error(error)
        raise ClusterError(f"cannot listen on port {port}: {reason}; choose another one with --port") from error
    click.echo(f"http://127.0.0.1:{listener.getHost().port}/#{key}   (press Ctrl-C to stop)")
    reactor.run()
