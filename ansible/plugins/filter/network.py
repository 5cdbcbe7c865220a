"""Jinja filters that plan the test of the connections between the hosts, and explain its failures."""

import re
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any, TypedDict

if TYPE_CHECKING:
    from ansible_collections.paxos.twisted.plugins.modules.paxos_facts import Facts

WILDCARDS = ("*", "0.0.0.0", "::")

Hosts = Mapping[str, Mapping[str, Any]]
"""The result of the filter `cluster_hosts`."""


class Target(TypedDict):
    """A port of another host."""

    host: str
    address: str
    port: int


class HostPlan(TypedDict):
    """A host's part in the test."""

    listen: list[int]  # The ports that need a stand-in, because their service is not running yet.
    connect: list[Target]


def plan_connections(
    machines: Mapping[str, Facts], hosts: Hosts, groups: Mapping[str, list[str]], with_monitoring: bool
) -> dict[str, HostPlan]:
    """Plan a test of the connections that the cluster needs (docs/ansible.md#firewall-ports).

    Args:
        machines: The facts of the hosts that take part.
        hosts: The result of `cluster_hosts`.
        groups: Host names by group.
        with_monitoring: Whether to include the connections of Prometheus.
    """
    plan: dict[str, HostPlan] = {host: {"listen": [], "connect": []} for host in machines}
    for host, facts in machines.items():
        ips = (*facts["address"]["local_ips"], *WILDCARDS)
        open_ports = {listener["port"] for listener in facts["listeners"] if listener["host"].strip("[]") in ips}
        for kind, callers in _list_callers(host, hosts[host], facts, groups, with_monitoring).items():
            port = int(hosts[host][kind])
            if _is_unsettled(facts, port, is_open=port in open_ports):
                continue
            others = [caller for caller in machines if caller in callers and caller != host]
            for caller in others:
                plan[caller]["connect"].append({"host": host, "address": hosts[host]["address"], "port": port})
            if others and port not in open_ports:
                plan[host]["listen"].append(port)
    return plan


def _is_unsettled(facts: Facts, port: int, is_open: bool) -> bool:
    """Return whether the node may open or close a port at any moment, so that a test would prove nothing.

    A node that is reading its log has yet to open its ports, and a stand-in would make it fail. One that the service
    manager is restarting may have opened them by now, and may crash again before the other hosts connect.
    """
    endpoint = rf'"\[?{re.escape(facts["address"]["text"])}\]?:{port}"'
    if not re.search(endpoint, facts["config"]):
        return False
    unit = facts["unit"]
    return not is_open if unit["pid"] else unit["active"] in ("activating", "deactivating")


def _list_callers(
    host: str, host_info: Mapping[str, Any], facts: Facts, groups: Mapping[str, list[str]], with_monitoring: bool
) -> dict[str, Collection[str]]:
    """Return the hosts that must reach each kind of port on `host`."""
    scrapers = groups["monitoring"] if with_monitoring else []
    callers: dict[str, Collection[str]] = {}
    if host in groups["paxosnodes"]:
        callers["port"] = groups["paxosnodes"] + groups["clients"]
        callers["http_port"] = groups["paxosnodes"] + groups["clients"] + scrapers
        if "etcd_port" in host_info:
            callers["etcd_port"] = groups["clients"]
    # Once a client is deployed, a benchmark can start at any time, and a stand-in would take the port from it.
    if host in groups["clients"] and not facts["client_config"]:
        callers["bench_port"] = scrapers
    if host_info["has_node_exporter"]:
        callers["node_exporter_port"] = scrapers
    return callers


def connection_problems(failures: Mapping[str, list[Mapping[str, Any]]], is_running: Mapping[str, bool]) -> list[str]:
    """Describe the ports that could not be reached, with the commands that open them.

    Args:
        failures: By calling host, its failed targets, each with a `reason`.
        is_running: By host, False if its node has exited since it was inspected. Such a host is not reported.
    """
    by_target: dict[str, list[tuple[str, Mapping[str, Any]]]] = {}
    for caller, targets in failures.items():
        for target in targets:
            if is_running[target["host"]]:
                by_target.setdefault(target["host"], []).append((caller, target))
    problems = []
    for host, attempts in sorted(by_target.items()):
        callers = ", ".join(sorted({caller for caller, _ in attempts}))
        reasons = "; ".join(sorted({target["reason"] for _, target in attempts}))
        ports = [str(port) for port in sorted({target["port"] for _, target in attempts})]
        firewalld_options = " ".join(f"--add-port={port}/tcp" for port in ports)
        problems.append(
            f"{host} ({attempts[0][1]['address']}): {callers} cannot connect to port {', '.join(ports)} ({reasons})\n"
            f"  firewalld: sudo firewall-cmd --permanent {firewalld_options} && sudo firewall-cmd --reload\n"
            f"  ufw:       sudo ufw allow {','.join(ports)}/tcp"
        )
    return problems


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {"plan_connections": plan_connections, "connection_problems": connection_problems}
