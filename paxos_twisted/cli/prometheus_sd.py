"""paxosctl targets: tells Prometheus where the members are.

Prometheus could ask the nodes itself (`http_sd_configs`). But it keeps the last answer of a node that is gone for ever,
and asks only those that stand in its configuration.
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
"""host:port for HTTP, by node."""


def pages_of(config: Config) -> Pages:
    """Those of a configuration."""
    return {node.id: str(node.http) for node in config.nodes if node.http is not None}


def targets_text(cluster: str, pages: Pages) -> str:
    """A file for `file_sd_configs`. Rules and dashboards rely on its labels."""
    entries = [{"targets": [pages[node]], "labels": {"cluster": cluster, "node": str(node)}} for node in sorted(pages)]
    return f"# Nodes of cluster {cluster}.\n" + yaml.safe_dump(entries, sort_keys=False)


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@with_settings
def targets(settings: Settings, file: Path) -> None:
    """Keep the targets of Prometheus in FILE, until ctrl-C.

    They follow every change of members. It asks the nodes of FILE and of the configuration, so one of them is enough.
    While no node serves, FILE stays as it is.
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
    """The targets in a file that may be missing or empty. If it holds something else, the program ends."""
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
    """The first node that serves knows the members.

    Raises:
        NodeError: none does.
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
