"""The hosts, ports and nodes of a deployment, and what a playbook may do with those that it has inspected."""

import hashlib
import json
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Any, TypedDict

from ansible_collections.paxos.twisted.plugins.plugin_utils.messages import host_port, summarize_error

if TYPE_CHECKING:
    from ansible_collections.paxos.twisted.plugins.modules.paxos_facts import Facts

GROUPS = ("paxosnodes", "monitoring", "clients")
"""The cluster's inventory groups. The inventory may have other hosts, which the playbooks must never contact."""

PORTS = {
    "port": ("cluster_port", 7101),
    "http_port": ("cluster_http_port", 7201),
    "etcd_port": ("cluster_etcd_port", 2379),
    "bench_port": ("bankclient_metrics_port", 7299),
    "controller_port": ("prometheus_controller_port", 7399),
    "node_exporter_port": ("node_exporter_port", 9100),
    "prometheus_port": ("prometheus_port", 9090),
    "grafana_port": ("grafana_port", 3000),
    "alertmanager_port": ("prometheus_alertmanager_port", 9093),
}
"""The variable that overrides each port, and its standard number. Derived ports follow the base port in this order."""

BASE_PORTS = range(20000, 30000, 10)
"""The range of derived base ports. It lies below the ephemeral ports."""

TRUE_WORDS = ("true", "yes", "1")
FALSE_WORDS = ("false", "no", "0")


class Inspection(TypedDict, total=False):
    """The registered result of the paxos_facts module, which has either facts or an error message."""

    facts: Facts
    msg: str


def own_hosts(groups: Mapping[str, list[str]]) -> list[str]:
    """Return the hosts in any of the cluster's groups, with the nodes first.

    The order of the group `all` is not stable. `group_by` adds hosts as their tasks finish, which can reorder it.
    """
    return list(dict.fromkeys(host for group in GROUPS for host in groups.get(group, [])))


def cluster_hosts(hostvars: Any, names: list[str]) -> dict[str, dict[str, Any]]:
    """Return the address, node ID and ports of each named host. The default ports are final once hosts have facts."""
    by_name = {name: hostvars[name] for name in names}  # Ansible recomputes these on every access
    known = {name: variables.get("cluster_machine", {}).get("facts") for name, variables in by_name.items()}
    inspected: list[Facts] = [facts for facts in known.values() if facts]
    deployed_base = _find_base_port(inspected)
    by_host = {}
    for name, variables in by_name.items():
        base = variables.get("cluster_base_port", "auto")
        is_new = base == "auto" and not deployed_base
        if base == "auto":
            base = deployed_base or _derive_base_port(str(variables.get("cluster_name", "lab")), inspected)
        address_variable = "paxosnode_address" if variables.get("paxosnode_address") else "ansible_host"
        host = {"address": variables.get(address_variable, name), "address_variable": address_variable}
        host["id"] = variables.get("paxosnode_id", 0)
        host["has_node_exporter"] = str(variables.get("node_exporter_enabled", True)).lower() in TRUE_WORDS
        host |= {"base_port": base, "has_new_ports": is_new}
        use_packages = (known[name] or inspected[0])["use_packages"] if inspected else {}
        for offset, (kind, (variable, standard)) in enumerate(PORTS.items(), 1):
            service = "prometheus" if kind == "alertmanager_port" else kind.removesuffix("_port")
            method = variables.get(
                f"{service}_install_method", "package" if use_packages.get(service) else "standalone"
            )
            # A packaged or existing server is the only one on its host.
            is_derived = str(base).isdecimal() and method == "standalone"
            host[kind] = variables.get(variable, int(base) + offset if is_derived else standard)
        if variables.get("cluster_application") != "etcd":
            del host["etcd_port"]
        by_host[name] = host
    return by_host


def collect_facts(hostvars: Any, names: Iterable[str]) -> dict[str, Facts]:
    """Return the facts of each named host that could be inspected."""
    return {name: facts for name in names if (facts := hostvars[name].get("cluster_machine", {}).get("facts"))}


def _find_base_port(hosts: list[Facts]) -> int | str | None:
    """Return the base port that most nodes, or else most hosts, have recorded, or None if the cluster is new."""
    deployed = [facts for facts in hosts if facts["base_port"]]
    nodes = [facts for facts in deployed if facts["config"]]
    ports = [facts["base_port"] for facts in nodes or deployed]
    return max(ports, key=ports.count, default=None)


def _derive_base_port(cluster: str, hosts: list[Facts]) -> int:
    """Derive the base port of a new cluster from its name and, without root, its user."""
    digest = hashlib.sha256(f"{hosts[0]['user'] if hosts else ''}/{cluster}".encode()).digest()
    return BASE_PORTS[int.from_bytes(digest[:4]) % len(BASE_PORTS)]


def plan_deployment(hostvars: Any, groups: Mapping[str, list[str]], may_be_partial: bool) -> dict[str, Any]:
    """Decide which hosts a playbook leaves out, once the hosts that --limit selects have been inspected.

    A deployment is partial if a host is unreachable or a node is not selected. Such a host may hold the cluster's data,
    so a partial deployment also leaves out the nodes that have none.

    Returns:
        `is_partial`, the reason for each `skipped` host, and the `problems` that keep the playbook from proceeding.
    """
    results = {host: hostvars[host].get("cluster_machine") for host in own_hosts(groups)}
    nodes = groups["paxosnodes"]
    skipped = {host: "is not selected by --limit" for host, result in results.items() if not result}
    for host, result in results.items():
        if result and (result.get("unreachable") or result.get("timedout")):
            skipped[host] = f"cannot be reached: {summarize_error(str(result.get('msg', '')))}"
    missing = [f"{host} {reason}" for host, reason in skipped.items() if host in nodes or results[host]]
    if not missing:
        return {"is_partial": False, "skipped": skipped, "problems": []}
    if skipped.keys().isdisjoint(nodes):
        missing.append(f"to proceed without these hosts, add --limit {','.join(sorted(results.keys() - skipped))}")
    empty = [host for host in nodes if (facts := (results[host] or {}).get("facts")) and not facts["data"]["has_log"]]
    skipped |= dict.fromkeys(empty, "has no data, and a partial deployment creates none")
    selected = [host for host in nodes if results[host]] or list(results)
    problems = []
    if not may_be_partial:
        problems = [*missing, "this operation needs all hosts; deploy.yml without options starts the reachable nodes"]
    elif skipped.keys() >= set(selected):
        problems = missing + [f"{host} {skipped[host]}" for host in empty]
    return {"is_partial": True, "skipped": skipped, "problems": problems}


def readiness_problems(report: str, ignored_ids: Collection[int] = ()) -> list[str]:
    """Describe the nodes that are not ready, given the JSON output of `paxosctl status` or `paxosctl verify`."""
    return [
        f"node {node} is not ready: {status.get('error') or status.get('not_ready') or 'it is recovering its log'}"
        for node, status in json.loads(report)["nodes"].items()
        if not status.get("ready") and int(node) not in ignored_ids
    ]


def is_cluster_down(result: Mapping[str, Any]) -> bool:
    """Return whether a task that ran `paxosctl status` has shown that no node is ready.

    If it was skipped or could not ask the nodes, nothing is known, and the cluster may be serving.
    """
    try:
        nodes = json.loads(result["stdout"])["nodes"]
    except KeyError, ValueError:
        return False
    return not any(status.get("ready") for status in nodes.values())


def has_quorum_without(report: str, node_id: int) -> bool:
    """Return whether a majority of the members would still be ready, given the JSON output of `paxosctl status`."""
    ready = {int(node): status for node, status in json.loads(report)["nodes"].items() if status.get("ready")}
    memberships = [{member["node"] for member in status["members"]} for status in ready.values()]
    return bool(ready) and all(2 * len(members & (ready.keys() - {node_id})) > len(members) for members in memberships)


def cluster_nodes(names: list[str], hosts: Mapping[str, Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return the `nodes` section of cluster.yml, sorted by ID, with the `host` of each node."""
    rows = [
        {
            "host": name,
            "id": int(hosts[name]["id"]),
            "address": host_port(hosts[name]["address"], hosts[name]["port"]),
            "http": host_port(hosts[name]["address"], hosts[name]["http_port"]),
            "etcd": host_port(hosts[name]["address"], hosts[name].get("etcd_port", "")),
        }
        for name in names
    ]
    return sorted(rows, key=lambda row: row["id"])


def certificate_subjects(
    nodes: Iterable[Mapping[str, Any]], hosts: Mapping[str, Mapping[str, Any]], extra_names: list[str]
) -> list[dict[str, Any]]:
    """Return the `id` of each node, with the host `names` for its certificate."""
    return [{"id": node["id"], "names": [hosts[node["host"]]["address"], *extra_names]} for node in nodes]
