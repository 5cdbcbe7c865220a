"""Jinja filters that test which ports the controller can reach, and plan an SSH tunnel to the others."""

import socket
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import urlsplit

CONNECT_TIMEOUT_S = 2.5
"""Connection timeout, which allows for one lost SYN."""

SERVICES = ("grafana", "prometheus", "alertmanager")
"""The services that get the first local ports. Two ports for each node follow.

The links that these services generate depend on this order.
"""


def plan_tunnel(
    nodes: Sequence[Mapping[str, Any]], urls: Mapping[str, str], first_port: int, running_ids: Collection[int] = ()
) -> dict[str, Any]:
    """Probe the cluster from the controller, and assign local ports to whatever it cannot reach.

    Args:
        nodes: The nodes that are up or down, as `cluster_nodes` returns them.
        urls: The URL of each of `SERVICES`, as its own host uses it. It is missing or empty if there is none.
        first_port: The first local port.
        running_ids: The nodes that are known to be up.

    Returns:
        `nodes` and `services`, which are lists of arguments for `ssh -L`; the `urls` to use on the controller; and
        `reaches_all_nodes`. The nodes need a tunnel if none is reachable, or if a running one is not.
    """
    addresses = [node[kind] for node in nodes for kind in ("address", "http")]
    services = {name: urlsplit(url) for name, url in urls.items() if url}
    # A loopback address would reach a server on the controller.
    probed = addresses + [url.netloc for url in services.values() if url.hostname not in ("127.0.0.1", "::1")]
    with ThreadPoolExecutor(len(probed)) as threads:
        reachable = set(threads.map(_probe, probed))
    plan: dict[str, Any] = {"nodes": [], "services": [], "urls": dict(urls)}
    plan["reaches_all_nodes"] = reachable.issuperset(addresses)
    reachable_ids = {node["id"] for node in nodes if {node["address"], node["http"]} <= reachable}
    if not reachable_ids or not reachable_ids.issuperset(running_ids):
        plan["nodes"] = [f"{port}:{address}" for port, address in enumerate(addresses, first_port + len(SERVICES))]
    for port, name in enumerate(SERVICES, first_port):
        if name in services and services[name].netloc not in reachable:
            plan["services"].append(f"{port}:{services[name].netloc}")
            plan["urls"][name] = f"http://127.0.0.1:{port}"
    return plan


def _probe(address: str) -> str:
    """Return `address` if it accepts a connection, and otherwise ""."""
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), CONNECT_TIMEOUT_S).close()
    except OSError:
        return ""
    return address


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {"plan_tunnel": plan_tunnel}
