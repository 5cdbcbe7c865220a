"""`paxosctl prometheus-sd`: file-based service discovery for Prometheus.

HTTP discovery (`http_sd_configs`) is unsuitable because Prometheus queries only statically configured nodes and keeps
the last response of a removed node forever.
"""

import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import click
import yaml

from paxos_twisted.admin.admin_client import MemberStatus, NodeError
from paxos_twisted.cli.command_line import Settings, fail, with_settings
from paxos_twisted.config.config import Config

LOOK_S: Final = 2.0

Pages = Mapping[int, str]
"""HTTP addresses as host:port, by node ID."""


def pages_of(config: Config) -> Pages:
    """Return the HTTP addresses listed in a configuration."""
    return {node.id: str(node.http) for node in config.nodes if node.http is not None}


def targets_text(cluster: str, pages: Pages) -> str:
    """Render a `file_sd_configs` file with the labels that the rules and dashboards expect."""
    entries = [{"targets": [pages[node]], "labels": {"cluster": cluster, "node": str(node)}} for node in sorted(pages)]
    return f"# Nodes of cluster {cluster}.\n" + yaml.safe_dump(entries, sort_keys=False)


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@with_settings
def targets(settings: Settings, file: Path) -> None:
    """Keep a Prometheus target file up to date.

    Runs until interrupted and rewrites FILE after each membership change. Any one serving node listed in FILE or in the
    configuration is sufficient. FILE is left unchanged while the cluster is unavailable.
    """
    config = settings.config()
    trouble = ""
    while True:
        before, trouble, written = trouble, "", _read(file)
        try:
            pages = _ask(settings, config, written)
        except NodeError as error:
            pages, trouble = written or pages_of(config), str(error)
        if trouble and not before:
            click.echo(f"waits: {trouble}", err=True)
        if pages != written:
            unfinished = file.with_suffix(".new")
            try:
                unfinished.write_text(targets_text(config.shared.cluster, pages), encoding="utf-8")
                unfinished.replace(file)
            except OSError as error:
                fail(f"{file}: {error.strerror}")
            click.echo(f"{file}: nodes {', '.join(map(str, sorted(pages)))}", err=True)
        time.sleep(LOOK_S)


def _read(file: Path) -> Pages:
    """Read a target file, treating a missing file as empty. Exit if it is malformed."""
    try:
        entries = yaml.safe_load(file.read_bytes()) or []
        return {int(one["labels"]["node"]): str(one["targets"][0]) for one in entries}
    except FileNotFoundError:
        return {}
    except OSError as error:
        fail(f"{file}: {error.strerror}")
    except (yaml.YAMLError, LookupError, TypeError, ValueError):
        fail(f"{file} is no file of targets. Nothing was changed")


def _ask(settings: Settings, config: Config, written: Pages) -> Pages:
    """Fetch the members' HTTP addresses from the first node that is serving.

    Raises:
        NodeError: No node is serving.
    """
    troubles = []
    for node, http in dict.fromkeys([*written.items(), *pages_of(config).items()]):
        try:
            members = settings.api(config, MemberStatus(node, "", http)).members()
        except (NodeError, ValueError) as error:
            troubles.append(f"node {node}: {error}")
        else:
            return {one.node: one.http for one in members if one.http} if members else pages_of(config)
    raise NodeError("; ".join(troubles))
