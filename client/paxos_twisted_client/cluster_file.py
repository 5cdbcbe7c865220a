"""A reader for the cluster configuration keys that clients need. Nodes validate the remaining keys."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from paxos_twisted.apps.registry import APPLICATIONS, App, find_application
from paxos_twisted.common.address import Address, parse_address, parse_tunnel
from paxos_twisted.config.yaml_loader import YamlError, parse_yaml
from paxos_twisted.security.identity import CERT_DIR_NAME
from paxos_twisted_client.limits import ADDRESSES_MAX


class ClusterFileError(ValueError):
    """The cluster configuration is unreadable or invalid. The message names the file and the offending key."""


class ClusterTarget(NamedTuple):
    """The information needed to connect to a cluster."""

    cluster: str
    application: str
    addresses: tuple[Address, ...]
    certs: Path | None = None
    """The certificate directory, or None for plaintext connections."""
    bench_metrics_port: int | None = None
    """The default for `--metrics-port`."""
    tunnel: Mapping[Address, Address] = {}
    """The local address through which to reach each tunneled address.

    Clients apply this table only when they dial, so redirects and member lists keep the nodes' real addresses. A SOCKS
    proxy would need a handshake in each of the three transports, and a setting in the browser.
    """
    is_lab: bool = False
    """Whether the cluster is known to have the `lab` profile."""


def read_cluster_file(path: Path, first_node: int | None = None, app: App | None = None) -> ClusterTarget:
    """Read the connection settings from the cluster configuration at `path`.

    Args:
        path: The configuration file.
        first_node: The ID of the node whose address is to come first, or None to keep the order of the file.
        app: The application, or None to load the one that the file names.

    Raises:
        ClusterFileError: The file cannot be read or parsed, a required key is missing or invalid, or `first_node` is
            not listed.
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
        if app is None and isinstance(application, str):
            # The program may have loaded another copy of the file, such as the previous version.
            app = _find_loaded_copy(application) or find_application(application, path.parent)
    except ValueError as error:
        raise ClusterFileError(f"{path}: application: {error}") from error
    if app is None:
        raise ClusterFileError(
            f"{path}: application: expected one of {', '.join(APPLICATIONS)}, found {application!r}; install the "
            "package that provides it, or give its class that `name`"
        )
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
    if first_node is not None:
        ids = [node.get("id") for node in nodes]
        if first_node not in ids:
            raise ClusterFileError(f"{path}: there is no node {first_node}; expected one of {', '.join(map(str, ids))}")
        addresses.insert(0, addresses.pop(ids.index(first_node)))
    security = content.get("security", "tls")
    if security not in ("tls", "plaintext"):
        raise ClusterFileError(f"{path}: security: expected tls or plaintext, found {security!r}")
    port = content.get("bench_metrics_port")
    if port is not None and not (type(port) is int and 1 <= port <= 65535):
        raise ClusterFileError(f"{path}: bench_metrics_port: expected a port from 1 to 65535, found {port!r}")
    try:
        tunnel = parse_tunnel(content.get("tunnel", []))
    except ValueError as error:
        raise ClusterFileError(f"{path}: tunnel: {error}") from error
    certs = path.parent / CERT_DIR_NAME if security == "tls" else None
    return ClusterTarget(cluster, app.name, tuple(addresses), certs, port, tunnel, content.get("profile") == "lab")


def _find_loaded_copy(spec: str) -> App | None:
    return next((app for app in APPLICATIONS.values() if Path(app.spec).name == Path(spec).name), None)
