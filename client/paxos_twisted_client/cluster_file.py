"""What a client reads from a cluster configuration: name, application, addresses. The nodes check the rest."""

from pathlib import Path
from typing import Any, NamedTuple

from paxos_twisted.apps.registry import APPLICATIONS, find
from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.config.yaml_loader import YamlError, parse_yaml
from paxos_twisted.security.identity import FOLDER
from paxos_twisted_client.limits import ADDRESSES_MAX


class ClusterFileError(ValueError):
    """The file cannot be used; the text names the file and the key."""


class Target(NamedTuple):
    """Which cluster to talk to."""

    cluster: str
    application: str
    addresses: tuple[Address, ...]
    certs: Path | None = None
    """Where its certificates are, see `paxos_twisted.security.identity`; None: connections are in clear text."""
    bench_metrics_port: int | None = None
    """The default for `--metrics-port`."""


def read_cluster_file(path: Path) -> Target:
    """Read a cluster configuration.

    Raises:
        ClusterFileError: there is no such file, it is not YAML, or a key that we need is missing or wrong.
    """
    try:
        content: Any = parse_yaml(path.read_text("utf-8"))[0]
    except OSError as error:
        raise ClusterFileError(f"{path}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise ClusterFileError(f"{path}: not UTF-8 text") from error
    except YamlError as error:
        raise ClusterFileError(f"{path}:{error.line}: {error.text}") from error
    if not isinstance(content, dict):
        raise ClusterFileError(f"{path}: expected a mapping with the keys cluster, application, nodes")
    cluster = content.get("cluster")
    if not isinstance(cluster, str) or not cluster:
        raise ClusterFileError(f"{path}: cluster: expected a name, found {cluster!r}")
    application = content.get("application")
    try:
        app = find(application, path.parent) if isinstance(application, str) else None
    except ValueError as error:
        raise ClusterFileError(f"{path}: application: {error}") from error
    if app is None:
        raise ClusterFileError(f"{path}: application: expected one of {', '.join(APPLICATIONS)}, found {application!r}")
    nodes = content.get("nodes")
    if not isinstance(nodes, list) or not 0 < len(nodes) <= ADDRESSES_MAX:
        raise ClusterFileError(f"{path}: nodes: expected a list of 1 to {ADDRESSES_MAX} nodes")
    addresses = []
    for index, node in enumerate(nodes):
        text = node.get("address") if isinstance(node, dict) else None
        if not isinstance(text, str):
            raise ClusterFileError(f"{path}: nodes[{index}].address: expected host:port, found {text!r}")
        try:
            addresses.append(parse_address(text))
        except ValueError as error:
            raise ClusterFileError(f"{path}: nodes[{index}].address: {error}") from error
    security = content.get("security", "tls")
    if security not in ("tls", "clear"):
        raise ClusterFileError(f"{path}: security: expected tls or clear, found {security!r}")
    port = content.get("bench_metrics_port")
    if port is not None and not (type(port) is int and 1 <= port <= 65535):
        raise ClusterFileError(f"{path}: bench_metrics_port: expected a port from 1 to 65535, found {port!r}")
    return Target(cluster, app.name, tuple(addresses), path.parent / FOLDER if security == "tls" else None, port)
