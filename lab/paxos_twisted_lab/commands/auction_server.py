"""`paxoscluster auction-server`, the one command with which the auction assignments start every server.

The assignments ask for servers that join at any time, and for a last survivor that finishes the auction. That needs no
protocol of its own: this command combines primary-backup without a quorum, membership changes and a shared service
address. It writes these settings into the configuration file. If the `lab` profile implied them, an existing cluster
with that profile would silently lose its quorum.
"""

import sys
from pathlib import Path
from threading import Thread
from typing import Final

import click

from paxos_twisted.apps.auction.limits import DEFAULT_DURATION_MS
from paxos_twisted.cli.command_line import DurationType
from paxos_twisted.common.output_file import NamedPath
from paxos_twisted.config.config import Config, load
from paxos_twisted.config.render import HTTP_PORT_OFFSET, ServiceKeys
from paxos_twisted_lab.local.cluster import CONFIG_FILE, ClusterError, LocalCluster, has_cluster
from paxos_twisted_lab.local.joining import claim_node, join_until_ready
from paxos_twisted_lab.local.ports import are_free
lazy from paxos_twisted.server import options

DEFAULT_BASE_PORT: Final = 8000
"""The client port in the standby assignment. The servers' own ports follow it."""

_PORT: Final = click.IntRange(2, 65_000)


@click.command("auction-server")
@click.option(
    "--dir",
    "directory",
    type=NamedPath(is_directory=True),
    default="clusters/auction-lab",
    show_default=True,
    help="The directory that the servers share. Delete it to start over.",
)
@click.option("--port", type=_PORT, help="This server's own port. Default: the next free one.")
@click.option(
    "--client-port", type=_PORT, help=f"The port on which the primary serves clients. Default: {DEFAULT_BASE_PORT}."
)
@click.option(
    "--duration", type=DurationType(), help=f"Length of the auction. Default: {DEFAULT_DURATION_MS // 1000}s."
)
@click.option("--reply-delay", type=DurationType(), default=0.0, help="Delay the reply to each bid, such as 100ms.")
def auction_server(
    directory: Path, port: int | None, client_port: int | None, duration: float | None, reply_delay: float
) -> None:
    """Run one more server of the auction assignments.

    The first server opens the auction and serves alone. It also fixes --client-port and --duration. Each further one
    joins as a backup, or returns as a server that has stopped. When the primary crashes, the next server takes over the
    client port. There is no quorum, so a paused primary or a network partition can lose acknowledged bids.
    """

    def create_cluster() -> None:
        if not has_cluster(directory):
            _create_cluster(directory, port, client_port, duration)
        config = load(directory / CONFIG_FILE)
        shared = config.shared
        if (shared.application, shared.engine) != ("auction", "primary-backup"):
            raise ClusterError(
                f"{directory} contains a cluster with application {shared.application} and engine {shared.engine}, "
                "not an auction with primary-backup. Select another directory with --dir"
            )
        _check_fixed_options(config, client_port, duration)

    node = claim_node(directory, port, create_cluster)
    config = load(directory / CONFIG_FILE)
    _report(f"starting server {node}; to bid, run: auctionclient --config {config.path}")
    Thread(target=join_until_ready, args=(directory, node, _report), name="join", daemon=True).start()
    options.main([f"--config={config.path}", f"--node-id={node}", f"--reply-delay={round(reply_delay * 1000)}ms"])


def _check_fixed_options(config: Config, client_port: int | None, duration_s: float | None) -> None:
    """Raise `ClusterError` for an option that contradicts what the first server has fixed."""
    address = config.auction.service_address
    differs = {
        "--client-port": client_port not in (None, address and address.port),
        "--duration": duration_s is not None and round(duration_s * 1000) != config.auction.duration,
    }
    for option, is_different in differs.items():
        if is_different:
            raise ClusterError(
                f"the auction in {config.path.parent} was created with another {option}. Omit the option, or stop its "
                "servers and delete that directory to start over"
            )


def _create_cluster(directory: Path, port: int | None, client_port: int | None, duration_s: float | None) -> None:
    for requested in filter(None, (port, client_port)):
        if not are_free([requested]):
            raise ClusterError(f"port {requested} is in use; choose another one")
    if port is not None and client_port in (port, port + HTTP_PORT_OFFSET):
        raise ClusterError(f"the server itself needs ports {port} and {port + HTTP_PORT_OFFSET}; change --client-port")
    keys = ServiceKeys(application="auction", profile="lab")
    if duration_s is not None:
        keys["auction_duration_ms"] = round(duration_s * 1000)
    if client_port is not None:
        keys["service_port"] = client_port
    elif are_free([DEFAULT_BASE_PORT]) and port != DEFAULT_BASE_PORT:
        keys["service_port"] = DEFAULT_BASE_PORT
    base_port = port - 1 if port else client_port or DEFAULT_BASE_PORT  # Node 1 gets the port after the base port.
    LocalCluster.create(directory, nodes=1, base_port=base_port, **keys)


def _report(text: str) -> None:
    print(text, file=sys.__stderr__, flush=True)  # The node redirects `sys.stderr` to its log.
