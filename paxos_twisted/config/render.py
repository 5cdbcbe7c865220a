"""YAML rendering of newly generated configurations."""

import json
import re
from collections.abc import Sequence
from pathlib import Path
from typing import TypedDict, Unpack

import yaml

from paxos_twisted.apps.auction.limits import DEFAULT_DURATION_MS
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import NODES_MAX
from paxos_twisted.common.parsing import Duration, format_duration
from paxos_twisted.config.yaml_loader import parse_yaml
from paxos_twisted.consensus.settings import Settings

HTTP_PORT_OFFSET = 100
"""The offset from a node's peer port to its HTTP port in generated configurations."""

ETCD_PORT_OFFSET = 400
"""The offset from a node's peer port to its etcd port in generated configurations."""


class ServiceKeys(TypedDict, total=False):
    """The choices that select what a cluster runs."""

    engine: str | None
    """None selects the default for the application and the profile."""
    application: str
    profile: str
    auction_duration_ms: int
    """The length of the auction that a lab auction opens."""
    service_port: int
    """The port on which the primary of a lab auction accepts clients. The default is the base port."""


def is_lab_auction(keys: ServiceKeys) -> bool:
    """Return whether `keys` select the design of the auction assignments: a primary that any one backup can replace.

    That design loses acknowledged bids in a partition. It is written into new files instead of being implied by the
    profile, so that it is visible there, and so that a file from an earlier release still requires a quorum.
    """
    return (
        keys.get("application") == "auction"
        and keys.get("profile") == "lab"
        and keys.get("engine") in (None, "primary-backup")
    )


def choose_engine(keys: ServiceKeys) -> str:
    """Return the engine of a new configuration."""
    return keys.get("engine") or ("primary-backup" if is_lab_auction(keys) else "multipaxos")


def make_config(
    f: int = 1,
    base_port: int = 7100,
    directory: str | Path = "data",
    *,
    cluster: str = "local",
    hosts: Sequence[str] = ("127.0.0.1",),
    ports: Sequence[tuple[int, ...]] | None = None,
    nodes: int | None = None,
    extra_config: str = "",
    **keys: Unpack[ServiceKeys],
) -> str:
    """Generate the YAML configuration for a cluster of 2f+1 nodes.

    Args:
        f: The number of failures to tolerate.
        base_port: Node i listens on `base_port` + i and serves HTTP on `base_port` + 100 + i. With the etcd
            application, it serves etcd clients on `base_port` + 400 + i.
        directory: The parent of the data directories, which are named by node ID.
        cluster: The cluster name.
        hosts: Hosts to assign to the nodes in round-robin order.
        ports: An explicit (peer port, HTTP port) pair for each node, overriding `base_port`. A third number is the
            etcd port, which other applications ignore.
        nodes: An explicit node count, overriding `f`. Primary-backup allows even counts.
        extra_config: Additional top-level lines, such as "alpha: 8".
        **keys: The engine, application and profile, and the settings of a lab auction.

    Raises:
        ValueError: The node count is out of range, or `ports` does not have one pair per node.
    """
    if unknown := keys.keys() - ServiceKeys.__optional_keys__:
        raise TypeError(f"unknown configuration keys: {', '.join(sorted(unknown))}")
    count = 2 * f + 1 if nodes is None else nodes
    if not 1 <= count <= NODES_MAX:
        raise ValueError(f"f = {f}: f must be in 0..{(NODES_MAX - 1) // 2}, for 2f+1 nodes")
    pairs = ports or [
        (base_port + i, base_port + HTTP_PORT_OFFSET + i, base_port + ETCD_PORT_OFFSET + i) for i in range(1, count + 1)
    ]
    if len(pairs) != count:
        raise ValueError(f"expected {count} pairs of ports, got {len(pairs)}")
    summary = f"{count} nodes, failure tolerance {(count - 1) // 2}"
    assignment_lines = []
    if is_lab_auction(keys):
        summary = "An auction for teaching, which the last surviving server finishes"
        # Only servers on one host can take over each other's port.
        service_address = Address(hosts[0], keys.get("service_port", base_port)) if len(set(hosts)) == 1 else None
        assignment_lines = _format_lab_auction(keys.get("auction_duration_ms", DEFAULT_DURATION_MS), service_address)
    elif keys.get("application") == "chat" and keys.get("profile") == "lab":
        assignment_lines = [f"alpha: {Settings().alpha}  # Unlike the bank's, the chat's leader proposes in parallel."]
    lines = [
        f"# {summary}. `paxosctl guide configuration` explains every key.",
        f"cluster: {_quote(cluster)}",
        f"engine: {choose_engine(keys)}",
        f"application: {_quote(APPLICATIONS[keys.get('application', 'bank')].spec)}",
        f"profile: {keys.get('profile', 'default')}",
        *assignment_lines,
        *extra_config.splitlines(),
        "nodes:",
    ]
    for i, (port, http_port, *etcd_port) in enumerate(pairs, 1):
        host = hosts[(i - 1) % len(hosts)]
        etcd = Address(host, etcd_port[0]) if etcd_port and keys.get("application") == "etcd" else None
        lines.append(format_node(i, Address(host, port), Address(host, http_port), f"{directory}/{i}", etcd))
    return "\n".join([*lines, ""])


def _format_lab_auction(duration_ms: int, service_address: Address | None) -> list[str]:
    auction = {"duration": format_duration(Duration(duration_ms))}
    if service_address is not None:
        auction["service_address"] = str(service_address)
    return [
        "primary_backup: {mode: no-partitions}  # A network partition or a paused primary can lose acknowledged bids.",
        "failure_detector: {timeout: 3s}  # A crash is noticed at once. A slow primary must not be mistaken for one.",
        f"auction: {as_yaml(auction)}",
    ]


def convert_for_file(text: str, path: Path) -> str:
    """Return a configuration as JSON if the file's name promises that, as in the chat assignment. JSON is YAML too."""
    return json.dumps(parse_yaml(text)[0], indent=2) + "\n" if path.suffix == ".json" else text


def format_node(
    node_id: int, address: Address, http: Address | None, data_dir: str, etcd: Address | None = None
) -> str:
    optional = "".join(f"{key}: {_quote(str(value))}, " for key, value in (("http", http), ("etcd", etcd)) if value)
    return f"  - {{id: {node_id}, address: {_quote(str(address))}, {optional}data_dir: {_quote(data_dir)}}}"


def as_yaml(value: object) -> str:
    """Format a value as single-line YAML."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name}: {as_yaml(item)}" for name, item in value.items()) + "}"
    if isinstance(value, tuple):
        return "[" + ", ".join(map(as_yaml, value)) + "]"
    if isinstance(value, bool):
        return "true" if value else "false"
    return _quote(value) if isinstance(value, str) else str(value)


def _quote(text: str) -> str:
    """Format a string as a YAML scalar, quoting it unless it is unambiguous."""
    if re.fullmatch(r"[A-Za-z/][A-Za-z0-9_./-]*|[0-9.]+:[0-9]+|[0-9]+(ms|s|m)", text) and text not in (
        "true",
        "false",
        "null",
    ):
        return text
    return yaml.safe_dump(text, default_style='"', allow_unicode=True, width=2**30).rstrip("\n")
