"""`paxosctl prometheus-sd`: file-based service discovery for Prometheus.

HTTP discovery (`http_sd_configs`) is unsuitable because Prometheus queries only statically configured nodes and keeps
the last response of a removed node forever.
"""

import os
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import click
import yaml

from paxos_twisted.admin.admin_client import NodeError
from paxos_twisted.admin.schemas import MemberStatus
from paxos_twisted.cli.command_line import GlobalOptions, fail, pass_options
from paxos_twisted.common.output_file import NamedPath, replace_file
from paxos_twisted.common.text_input import FileError
from paxos_twisted.config.config import Config
from paxos_twisted.config.yaml_loader import parse_yaml, read_yaml

POLL_INTERVAL_S: Final = 2.0
TARGETS_BYTES_MAX: Final = 256 * 1024

ScrapeTargets = Mapping[int, str]
"""HTTP addresses as host:port, by node ID."""


def configured_targets(config: Config) -> ScrapeTargets:
    """Return the HTTP addresses listed in a configuration."""
    return {node.id: str(node.http) for node in config.nodes if node.http is not None}


def render_targets(cluster: str, targets: ScrapeTargets) -> str:
    """Render a `file_sd_configs` file with the labels that the rules and dashboards expect."""
    entries = [
        {"targets": [targets[node]], "labels": {"cluster": cluster, "node": str(node)}} for node in sorted(targets)
    ]
    return f"# Nodes of cluster {cluster}.\n" + yaml.safe_dump(entries, sort_keys=False)


@click.command("prometheus-sd")
@click.argument("file", type=NamedPath())
@pass_options
def prometheus_sd(options: GlobalOptions, file: Path) -> None:
    """Keep a Prometheus target file up to date.

    Runs until interrupted and rewrites FILE after each membership change. Any one serving node listed in FILE or in the
    configuration is sufficient. FILE is left unchanged while the cluster is unavailable.
    """
    config = options.config()
    last_error = ""
    is_first_poll = True
    while True:
        previous_error, last_error = last_error, ""
        current = read_targets(file, config.shared.cluster)
        try:
            targets = discover_targets(options, config, current)
        except NodeError as error:
            targets = current or configured_targets(config)
            last_error = str(error)
        if last_error != previous_error:
            click.echo(f"waiting: {last_error}" if last_error else "the cluster is reachable again", err=True)
        if targets != current:
            try:
                replace_file(file, render_targets(config.shared.cluster, targets).encode())
            except OSError as error:
                fail(f"{file}: {error.strerror}")
        if targets != current or is_first_poll:
            removed = [
                f"; removed node {node} at {http}" for node, http in current.items() if targets.get(node) != http
            ]
            click.echo(f"{file}: nodes {', '.join(map(str, sorted(targets)))}{''.join(removed)}", err=True)
        is_first_poll = False
        time.sleep(POLL_INTERVAL_S)


def read_targets(file: Path, cluster: str) -> ScrapeTargets:
    """Read a target file, treating a missing file as empty. Exit if it is malformed or has another cluster's nodes."""
    if not os.path.exists(file):
        return {}
    try:
        entries: Any = read_yaml(file, TARGETS_BYTES_MAX)[0] or []
        # PyYAML writes a name such as 08 without quotes, so it is read back as a number.
        own_names = {cluster, str(parse_yaml(yaml.safe_dump(cluster))[0])}
        if others := {str(dict(entry["labels"]).get("cluster", cluster)) for entry in entries} - own_names:
            fail(f"{file} has the targets of cluster {min(others)}, not {cluster}; choose another file or delete it")
        return {int(entry["labels"]["node"]): str(entry["targets"][0]) for entry in entries}
    except FileError as error:
        fail(f"{error}. It is not a Prometheus target file. Nothing was changed" if error.line else str(error))
    except LookupError, TypeError, ValueError:
        fail(f"{file} is not a Prometheus target file. Nothing was changed")


def discover_targets(options: GlobalOptions, config: Config, current: ScrapeTargets) -> ScrapeTargets:
    """Fetch the members' HTTP addresses from the first node that is serving.

    Raises:
        NodeError: No node is serving.
    """
    errors = []
    for node, http in dict.fromkeys([*current.items(), *configured_targets(config).items()]):
        try:
            members = options.api(config, MemberStatus(node, "", http)).members()
        except (NodeError, ValueError) as error:
            errors.append(f"node {node}: {error}")
        else:
            return (
                {member.node: member.http for member in members if member.http}
                if members
                else configured_targets(config)
            )
    raise NodeError("; ".join(errors))
