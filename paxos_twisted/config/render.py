"""YAML rendering of effective and newly generated configurations."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import yaml

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import NODES_MAX
from paxos_twisted.common.parsing import Duration, format_duration
from paxos_twisted.config.schema import (
    ClusterFile,
    FailureDetectorSection,
    TimeoutsSection,
    section_keys,
    settings_field,
)
from paxos_twisted.consensus.settings import Settings

if TYPE_CHECKING:
    from paxos_twisted.config.config import Config

HTTP_PORT_OFFSET = 100
"""The offset from a node's peer port to its HTTP port in generated configurations."""


def render_effective(config: Config, node_id: int | None = None) -> str:
    """Render the configuration as loadable YAML, including all defaults.

    A --listen override has no configuration key, so it appears as a comment.
    """
    shared, settings = config.shared, config.settings
    header = [f"# {config.path}: effective configuration" + (f" of node {node_id}" if node_id is not None else "")]
    header += [f"# digest {shared.digest()} (equal on all nodes)"]
    header += [f"# warning: {warning}" for warning in config.warnings]
    header += [f"# node {node.id} listens on {node.listen}" for node in config.nodes if node.listen != node.address]
    engine_key = shared.engine.replace("-", "_")
    keys: dict[str, object] = {
        "cluster": shared.cluster,
        "engine": shared.engine,
        "application": APPLICATIONS[shared.application].spec,
        "profile": config.profile,
        **({} if shared.engine == "epaxos" else {"alpha": settings.alpha}),
        **({"leader_election": settings.policy} if shared.engine == "multipaxos" else {}),
        "failure_detector": _section_values(FailureDetectorSection, settings),
        "timeouts": _section_values(TimeoutsSection, settings),
        engine_key: _section_values(section_keys(ClusterFile)[engine_key].value_type, settings),
        "snapshot_interval_slots": shared.snapshot_interval_slots,
        "session_ttl_slots": shared.session_ttl_slots,
        "state_quota_mib": shared.state_quota_mib,
        "read_mode": "log" if shared.reads_use_log else "read-index",
        "security": "tls" if config.tls_enabled else "plaintext",
        "http_anonymous_read": config.http_anonymous_read,
    }
    if config.bench_metrics_port is not None:
        keys["bench_metrics_port"] = config.bench_metrics_port
    lines = [f"{name}: {as_yaml(value)}" for name, value in keys.items()]
    lines += ["nodes:", *(_format_node(node.id, node.address, node.http, str(node.data_dir)) for node in config.nodes)]
    return "\n".join([*header, *lines, ""])


def _section_values(section: type[msgspec.Struct], settings: Settings) -> dict[str, object]:
    """Return the effective value of each key in a section."""
    return {
        name: format_duration(getattr(settings, settings_field(name, key)))
        if key.value_type is Duration
        else getattr(settings, name)
        for name, key in section_keys(section).items()
    }


def make_config(
    f: int = 1,
    base_port: int = 7100,
    directory: str | Path = "data",
    *,
    cluster: str = "local",
    application: str = "bank",
    engine: str = "multipaxos",
    profile: str = "default",
    hosts: Sequence[str] = ("127.0.0.1",),
    ports: Sequence[tuple[int, int]] | None = None,
    nodes: int | None = None,
    extra_config: str = "",
) -> str:
    """Generate the YAML configuration for a cluster of 2f+1 nodes.

    Args:
        f: The number of failures to tolerate.
        base_port: Node i listens on `base_port` + i and serves HTTP on `base_port` + 100 + i.
        directory: The parent of the data directories, which are named by node ID.
        cluster: The cluster name.
        application: The name of a registered application.
        engine: The consensus engine.
        profile: The profile that supplies defaults.
        hosts: Hosts to assign to the nodes in round-robin order.
        ports: An explicit (peer port, HTTP port) pair for each node, overriding `base_port`.
        nodes: An explicit node count, overriding `f`. Primary-backup allows even counts.
        extra_config: Additional top-level lines, such as "alpha: 8".

    Raises:
        ValueError: The node count is out of range, or `ports` does not have one pair per node.
    """
    count = 2 * f + 1 if nodes is None else nodes
    if not 1 <= count <= NODES_MAX:
        raise ValueError(f"f = {f}: f must be in 0..{(NODES_MAX - 1) // 2}, for 2f+1 nodes")
    pairs = ports or [(base_port + i, base_port + HTTP_PORT_OFFSET + i) for i in range(1, count + 1)]
    if len(pairs) != count:
        raise ValueError(f"expected {count} pairs of ports, got {len(pairs)}")
    lines = [
        f"# {count} nodes, failure tolerance {(count - 1) // 2}. docs/configuration.md explains every key.",
        f"cluster: {_quote(cluster)}",
        f"engine: {engine}",
        f"application: {_quote(APPLICATIONS[application].spec)}",
        f"profile: {profile}",
        *extra_config.splitlines(),
        "nodes:",
    ]
    for i, (port, http_port) in enumerate(pairs, 1):
        host = hosts[(i - 1) % len(hosts)]
        lines.append(_format_node(i, Address(host, port), Address(host, http_port), f"{directory}/{i}"))
    return "\n".join([*lines, ""])


def _format_node(node_id: int, address: Address, http: Address | None, data_dir: str) -> str:
    http_field = f"http: {_quote(str(http))}, " if http else ""
    return f"  - {{id: {node_id}, address: {_quote(str(address))}, {http_field}data_dir: {_quote(data_dir)}}}"


def as_yaml(value: object) -> str:
    """Format a value as single-line YAML."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name}: {as_yaml(item)}" for name, item in value.items()) + "}"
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
