"""A reader for the cluster configuration keys that clients need. Nodes validate the remaining keys."""

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from paxos_twisted.apps.registry import APPLICATIONS, App, find_application
from paxos_twisted.common.address import Address, parse_address, parse_tunnel
from paxos_twisted.common.sanitize import quote_value
from paxos_twisted.common.text_input import FileError
from paxos_twisted.config.source import REQUIRED_KEYS, ConfigSource, find_base_dir, read_source
from paxos_twisted.security.credential_files import CERT_DIR_NAME
from paxos_twisted_client.limits import ADDRESSES_MAX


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


def read_cluster_file(path: Path, app: App | None = None) -> ClusterTarget:
    """Read the connection settings from the cluster configuration at `path`. See `make_target`."""
    return make_target(read_source(path), app=app)


def make_target(source: ConfigSource, first_node: int | None = None, app: App | None = None) -> ClusterTarget:
    """Extract the connection settings from a cluster configuration.

    Args:
        source: The configuration.
        first_node: The ID of the node whose address is to come first, or None to keep the order of the file.
        app: The application, or None to load the one that the file names.

    Raises:
        FileError: A required key is missing or invalid, or `first_node` is not listed.
    """
    content = source.content
    base_dir = find_base_dir(source.name)
    if missing := [key for key in REQUIRED_KEYS if key not in content and (key != "application" or app is None)]:
        raise FileError(source.name, None, f"not a complete cluster configuration; it lacks {' and '.join(missing)}")
    cluster = content["cluster"]
    if not isinstance(cluster, str) or not cluster:
        raise source.error(("cluster",), f"expected a name, found {quote_value(cluster)}")
    app = app or _find_app(source, base_dir)
    addresses = _get_addresses(source, first_node)
    security = content.get("security", "tls")
    if security not in ("tls", "plaintext"):
        raise source.error(("security",), f"expected tls or plaintext, found {quote_value(security)}")
    port = content.get("bench_metrics_port")
    if port is not None and not (type(port) is int and 1 <= port <= 65535):
        raise source.error(("bench_metrics_port",), f"expected a port from 1 to 65535, found {quote_value(port)}")
    try:
        tunnel = parse_tunnel(content.get("tunnel", []))
    except ValueError as error:
        raise source.error(("tunnel",), str(error)) from error
    certs = base_dir / CERT_DIR_NAME if security == "tls" else None
    return ClusterTarget(cluster, app.name, addresses, certs, port, tunnel, content.get("profile") == "lab")


def _find_app(source: ConfigSource, base_dir: Path) -> App:
    application = source.content["application"]
    try:
        # The program may have loaded another copy of the file, such as the previous version.
        if isinstance(application, str) and (
            app := _find_loaded_copy(application) or find_application(application, base_dir)
        ):
            return app
    except ValueError as error:
        raise source.error(("application",), str(error)) from error
    raise source.error(
        ("application",),
        f"expected one of {', '.join(APPLICATIONS)}, found {quote_value(application)}; install the package that "
        "provides it, or give its class that `name`",
    )


def _get_addresses(source: ConfigSource, first_node: int | None) -> tuple[Address, ...]:
    nodes = source.content["nodes"]
    if not isinstance(nodes, list) or not 0 < len(nodes) <= ADDRESSES_MAX:
        raise source.error(("nodes",), f"expected a list of 1 to {ADDRESSES_MAX} nodes")
    addresses = []
    ids = []
    for index, node in enumerate(nodes):
        key_path = ("nodes", index, "address")
        if not isinstance(node, dict) or not isinstance(node.get("address"), str):
            raise source.error(key_path, "expected host:port")
        try:
            addresses.append(parse_address(node["address"]))
        except ValueError as error:
            raise source.error(key_path, str(error)) from error
        ids.append(node.get("id"))
    if first_node is not None:
        if first_node not in ids:
            choices = ", ".join(map(str, ids))
            raise FileError(source.name, None, f"there is no node {first_node}; expected one of {choices}")
        addresses.insert(0, addresses.pop(ids.index(first_node)))
    return tuple(addresses)


def _find_loaded_copy(spec: str) -> App | None:
    return next((app for app in APPLICATIONS.values() if Path(app.spec).name == Path(spec).name), None)
