"""Configurations as text: the effective one for people to read, and new ones for clusters on one machine."""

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
from paxos_twisted.config.schema import ClusterFile, DetectorSection, TimeoutsSection, keys_of
from paxos_twisted.consensus.settings import Settings

if TYPE_CHECKING:
    from paxos_twisted.config.config import Config

HTTP_PORT_OFFSET = 100
"""On one machine a node answers HTTP this far above its port."""


def effective(config: Config, node_id: int | None = None) -> str:
    """The configuration as YAML with every default written out, as `--check` prints it. `load` reads it back; only
    --listen has no key and stands in a comment."""
    shared, settings = config.shared, config.settings
    head = [f"# {config.path}: effective configuration" + (f" of node {node_id}" if node_id is not None else "")]
    head += [f"# digest {shared.digest()} (equal on all nodes)"]
    head += [f"# warning: {warning}" for warning in config.warnings]
    head += [f"# node {node.id} listens on {node.listen}" for node in config.nodes if node.listen != node.address]
    detector = _section(DetectorSection, settings)
    if shared.engine != "multipaxos":  # primary-backup has one policy and epaxos none: they refuse the key
        del detector["policy"]
    own = shared.engine.replace("-", "_")
    keys: dict[str, object] = {
        "cluster": shared.cluster,
        "engine": shared.engine,
        "application": APPLICATIONS[shared.application].place,
        "profile": config.profile,
        **({} if shared.engine == "epaxos" else {"alpha": settings.alpha}),
        "detector": detector,
        "timeouts": _section(TimeoutsSection, settings),
        own: _section(keys_of(ClusterFile)[own].kind, settings),
        "snapshot_every": shared.snapshot_every,
        "session_expiry": shared.session_expiry,
        "state_mib": shared.state_mib,
        "reads_take_slots": shared.reads_take_slots,
        "security": "tls" if config.is_encrypted else "clear",
        "pages": "open" if config.has_open_pages else "closed",
    }
    if config.bench_metrics_port is not None:
        keys["bench_metrics_port"] = config.bench_metrics_port
    lines = [f"{name}: {as_yaml(value)}" for name, value in keys.items()]
    lines += ["nodes:", *(_node(node.id, node.address, node.http, str(node.data_dir)) for node in config.nodes)]
    return "\n".join([*head, *lines, ""])


def _section(section: type[msgspec.Struct], settings: Settings) -> dict[str, object]:
    """The keys of a section with the values that the engine is told."""
    return {
        name: format_duration(getattr(settings, f"{name}_ms")) if key.kind is Duration else getattr(settings, name)
        for name, key in keys_of(section).items()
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
    more: str = "",
) -> str:
    """Return the text of a configuration of 2f+1 nodes.

    Node i listens on `base_port` + i, answers HTTP on `base_port` + 100 + i and keeps its data in `directory`/i.

    Args:
        hosts: the addresses of the nodes' machines, in turn.
        nodes: how many, instead of 2f+1: the engine primary-backup can have an even number.
        ports: the (port, HTTP port) of each node, instead of counting from `base_port`.
        more: further lines, e.g. "alpha: 8\\n".

    Raises:
        ValueError: `f` is out of range, or `ports` does not hold one pair for each node.
    """
    count = 2 * f + 1 if nodes is None else nodes
    if not 1 <= count <= NODES_MAX:
        raise ValueError(f"f = {f}: f must be in 0..{(NODES_MAX - 1) // 2}, for 2f+1 nodes")
    pairs = ports or [(base_port + i, base_port + HTTP_PORT_OFFSET + i) for i in range(1, count + 1)]
    if len(pairs) != count:
        raise ValueError(f"{len(pairs)} pairs of ports for {count} nodes")
    lines = [
        f"# {count} nodes: {(count - 1) // 2} of them may fail. docs/configuration.md explains every key.",
        f"cluster: {_text(cluster)}",
        f"engine: {engine}",
        f"application: {_text(APPLICATIONS[application].place)}",
        f"profile: {profile}",
        *more.splitlines(),
        "nodes:",
    ]
    for i, (port, http_port) in enumerate(pairs, 1):
        host = hosts[(i - 1) % len(hosts)]
        lines.append(_node(i, Address(host, port), Address(host, http_port), f"{directory}/{i}"))
    return "\n".join([*lines, ""])


def _node(node_id: int, address: Address, http: Address | None, data_dir: str) -> str:
    web = f"http: {_text(str(http))}, " if http else ""
    return f"  - {{id: {node_id}, address: {_text(str(address))}, {web}data_dir: {_text(data_dir)}}}"


def as_yaml(value: object) -> str:
    """A value as YAML, on one line."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name}: {as_yaml(part)}" for name, part in value.items()) + "}"
    if isinstance(value, bool):
        return "true" if value else "false"
    return _text(value) if isinstance(value, str) else str(value)


def _text(text: str) -> str:
    """A text as a YAML value, in quotes unless everybody sees that it is one."""
    if re.fullmatch(r"[A-Za-z/][A-Za-z0-9_./-]*|[0-9.]+:[0-9]+|[0-9]+(ms|s|m)", text) and text not in (
        "true",
        "false",
        "null",
    ):
        return text
    return yaml.safe_dump(text, default_style='"', allow_unicode=True, width=2**30).rstrip("\n")
