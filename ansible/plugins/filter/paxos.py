"""Jinja filters for the playbooks, written as plain functions so that they can be tested without hosts.

Each `*_problems` filter returns one message per problem, including how to fix it.
"""

import datetime
import difflib
import fnmatch
import functools
import hashlib
import ipaddress
import json
import os
import re
import shlex
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypedDict

import jinja2
import yaml
from ansible_collections.paxos.twisted.plugins.plugin_utils import project

if TYPE_CHECKING:
    from ansible_collections.paxos.twisted.plugins.modules.paxos_facts import Facts

GROUPS = ("paxosnodes", "monitoring", "clients")
"""The cluster's inventory groups. The inventory may have other hosts, which the playbooks must never contact."""

OWN_PREFIXES = ("paxosnode_", "bankclient_", "crash_test_")
"""Variable prefixes that no other role is likely to use."""

SHARED_PREFIXES = ("cluster_", "backup_", "prometheus_", "node_exporter_", "grafana_")
"""Variable prefixes that these roles share with many others, such as those of the collection prometheus.prometheus."""

NODE_COUNTS = (1, 3, 5, 7, 9)
PLACEHOLDER = "CHANGE_ME"
FREE_MB_MIN = 100
RELEASE_MB = 140
INTERPRETER_MB = 160
"""The space for an interpreter and its archive, which is deleted once it is unpacked."""
MACHINES = ("x86_64", "aarch64")
GLIBC_MIN = (2, 17)
NETWORK_FILE_SYSTEMS = re.compile(r"nfs4?|cifs|smb3|afs|ceph|lustre|gpfs|beegfs|9p|fuse\.(sshfs|glusterfs|ceph-fuse)")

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

INITIAL_KEYS = ("session_ttl_slots", "state_quota_mib")
"""Keys of cluster.yml that hold the initial value of a replicated setting."""

IMMUTABLE_KEYS = ("engine", "application", "primary_backup")
"""Keys that cannot change once nodes have data, because a node rejects data written with other values."""

SHARED_KEYS = ("cluster", *IMMUTABLE_KEYS, *INITIAL_KEYS, "profile", "security", "leader_election", "nodes")
"""Keys that must be equal on all nodes at all times. A rolling restart applies the others (docs/configuration.md)."""

ADDRESS_KEYS = ("address", "http", "etcd")
"""Keys of a node's addresses in cluster.yml."""

NO_SUDO = "cannot use sudo; pass --ask-become-pass, or set ansible_become: false to deploy without root"

UNKNOWN_SUDO_PROMPT = (
    "Ansible did not recognize sudo's password prompt; if the host has sudo-rs, as Ubuntu has since 25.10, "
    "use ansible-core 2.21 or later, or set ansible_become_exe: sudo.ws"
)

TRUE_WORDS = ("true", "yes", "1")
FALSE_WORDS = ("false", "no", "0")

PORTS_AND_IDS = ("paxosnode_id", "cluster_port", "cluster_http_port", "cluster_etcd_port")

QUANTITIES = {
    "prometheus_retention": (r"0|(\d+(ms|[ywdhms]))+", "15d or 1y"),
    "prometheus_retention_size": (r"0|(\d+(\.\d+)?([KMGTPE]i?)?B)+", "512MB or 8GB"),
    "paxosnode_watchdog": (r"infinity|(\d++(\.\d++)? *+[a-z]*+ *+)+", "10s"),
    "paxosnode_memory_max": (r"|infinity|\d+(\.\d+)? ?[KMGTPEB%]?", "4G, 50% or infinity"),
}
"""The syntax of each variable that has a unit, and an example. Prometheus would not start with another value, and
systemd would ignore it."""

FAST_YAML_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

CLUSTER_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")

LABEL = r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)"
HOST_NAME = re.compile(rf"(?![0-9.]+$){LABEL}(\.{LABEL})*")
"""The host name syntax that nodes and clients accept (paxos_twisted/common/address.py)."""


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


def with_variables(hosts: Mapping[str, Mapping[str, Any]], hostvars: Any) -> dict[str, dict[str, Any]]:
    """Add the names of each host's `variables` to the result of `cluster_hosts`, with the values of our own.

    The value of any other variable is None. Rendering it could fail, for example if it needs facts or a vault password.
    """
    options = _load_options()
    by_host = {}
    for name, host_info in hosts.items():
        variables = hostvars[name]
        values = {key: variables[key] if key in options else None for key in variables}
        # Another role may use one of our names, such as backup_dir, with a value that only its own play can render.
        # That must not stop the playbooks that do not need the variable. In the others, Ansible reports the error.
        values = {key: value for key, value in values.items() if not isinstance(value, jinja2.Undefined)}
        by_host[name] = {**host_info, "variables": values}
    return by_host


def unconfigured_inventory_problem(hosts: Mapping[str, Mapping[str, Any]], groups: Mapping[str, list[str]]) -> str:
    """Return an error message if the inventory has no nodes or still has placeholders, otherwise ""."""
    if not groups.get("paxosnodes"):
        return "The inventory has no hosts in the paxosnodes group."
    if unedited := [name for name, host in hosts.items() if host["address"] == PLACEHOLDER]:
        return f"ansible_host is still {PLACEHOLDER} for {_join_names(unedited)}."
    return ""


def inventory_problems(hosts: Mapping[str, Mapping[str, Any]], groups: Mapping[str, list[str]]) -> list[str]:
    """Validate the inventory's groups, node IDs, addresses and role variables.

    Args:
        hosts: The result of `with_variables`.
        groups: Host names by group.
    """
    problems = []
    nodes = groups.get("paxosnodes", [])
    engines = {hosts[host]["variables"].get("cluster_engine") for host in nodes}
    if len(nodes) not in NODE_COUNTS and not (engines == {"primary-backup"} and 2 <= len(nodes) <= NODE_COUNTS[-1]):
        problems.append(
            f"the group paxosnodes has {len(nodes)} hosts; it must have 1, 3, 5, 7 or 9 (2F+1 nodes survive F failures)"
        )
    if len(groups.get("monitoring", [])) != 1:
        problems.append(f"the group monitoring has {len(groups.get('monitoring', []))} hosts; it must have exactly one")
    if not groups.get("clients"):
        problems.append("the group clients is empty; add at least one host that runs bankclient")
    problems += _id_problems(nodes, hosts)
    problems += _address_problems(hosts)
    problems += _merge_hosts({host: _variable_problems(host_info["variables"]) for host, host_info in hosts.items()})
    return problems


def variable_names(hosts: Mapping[str, Mapping[str, Any]]) -> list[str]:
    """Return which variables of our roles are set, given the result of `with_variables`."""
    return sorted({name for host in hosts.values() for name in host["variables"] if name in _load_options()})


def inventory_warnings(hostvars: Any, hosts: Iterable[str]) -> list[str]:
    """Name the variables of these hosts that may belong to other roles, or be misspelled."""
    warnings = {}
    for host in hosts:
        names = [name for name in _list_unknown_variables(hostvars[host]) if name.startswith(SHARED_PREFIXES)]
        warnings[host] = [_describe_unknown_variable(name) for name in names]
    return _merge_hosts(warnings)


def machine_problems(
    results: Mapping[str, Inspection],
    hosts: Mapping[str, Mapping[str, Any]],
    groups: Mapping[str, list[str]],
    allow_network_storage: bool = False,
    allow_temporary_storage: bool = False,
    *,
    starts_nodes: bool = True,
) -> list[str]:
    """Check that the hosts have the capabilities and the free ports that their groups need.

    Args:
        results: The result of the paxos_facts module by host, which may be a failure.
        hosts: The result of `cluster_hosts`.
        groups: Host names by group.
        allow_network_storage: Whether a node's log may be on a network file system.
        allow_temporary_storage: Whether a new node's log may be in a directory that the host cleans.
        starts_nodes: Whether the playbook may start nodes and waits until they are ready, which a full disk prevents.
    """
    problems = []
    shared_dirs: dict[str, str] = {}
    for host, result in results.items():
        if not (facts := result.get("facts")):
            problems.append(f"{host}: {_summarize_error(str(result.get('msg', result)))}")
            continue
        texts = _host_problems(facts)
        is_shared = not facts["is_root"] and NETWORK_FILE_SYSTEMS.fullmatch(facts["config_file_system"])
        if is_shared and (other := shared_dirs.setdefault(facts["layout"]["node_dir"], host)) != host:
            texts.append(f"has the same short host name and home directory as {other}; use only one of these hosts")
        if hosts[host].get("has_new_ports") and results.keys().isdisjoint(groups.get("paxosnodes", [])):
            texts.append("does not know the cluster's ports; include a node in --limit")
        if host in groups.get("paxosnodes", []) + groups.get("clients", []):
            texts += _platform_problems(facts)
            texts += space_problems(facts, len(results))
            if not (facts["config"] or facts["client_config"]):  # Later, the cluster's own benchmark may be listening.
                texts += port_problems(facts, [hosts[host].get("bench_port")])
        if host in groups.get("paxosnodes", []):
            texts += _node_problems(facts, allow_network_storage, allow_temporary_storage, starts_nodes)
            texts += bind_problems(facts)
            if facts["address"]["is_loopback"] and len(hosts) > 1 and facts["address"]["text"] != "localhost":
                texts.append(
                    f"resolves {facts['address']['text']} to a loopback address, which other hosts cannot reach; "
                    "correct its /etc/hosts, or set paxosnode_address to its IP address"
                )
            texts += port_problems(facts, [hosts[host].get(kind) for kind in ("port", "http_port", "etcd_port")])
        problems += [f"{host}: {text}" for text in texts]
    return problems


def full_disk_hosts(machines: Mapping[str, Facts]) -> list[str]:
    """Return the hosts that have too little space for a node's data."""
    return [host for host, facts in machines.items() if facts["data"]["free_mb"] < FREE_MB_MIN]


def storage_warnings(machines: Mapping[str, Facts], nodes: Collection[str]) -> list[str]:
    """Name the nodes that already keep their data in a directory that the host cleans."""
    return [
        f"{host}: its data in {_get_data_dir(facts)} may be lost, because {facts['data']['cleaner']}"
        for host, facts in machines.items()
        if host in nodes and facts["data"]["cleaner"] and _is_deployed(facts)
    ]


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
            skipped[host] = f"cannot be reached: {_summarize_error(str(result.get('msg', '')))}"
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


def port_problems(facts: Facts, ports: Iterable[int | str | None]) -> list[str]:
    """Check that only the cluster's own services listen on the given ports."""
    wanted = {str(port) for port in ports}
    return [
        f"port {listener['port']} is in use by "
        + (f"{listener['process']} (pid {listener['pid']})" if listener["pid"] else "another user's process")
        + "; stop it, or move the cluster to other ports with cluster_base_port"
        for listener in facts["listeners"]
        if str(listener["port"]) in wanted and not listener["is_ours"]
    ]


def bind_problems(facts: Facts) -> list[str]:
    """Check that a service can listen on the host's address."""
    address = facts["address"]
    if not address["bind_error"]:
        return []
    choices = f" (it has {_join_names(address['alternatives'][:5])})" if address["alternatives"] else ""
    return [
        f"cannot listen on {address['text']} ({address['bind_error']}), which may be a public address or an SSH alias; "
        f"set paxosnode_address to an address of this host that the other hosts can reach{choices}"
    ]


def cluster_nodes(names: list[str], hosts: Mapping[str, Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return the `nodes` section of cluster.yml, sorted by ID, with the `host` of each node."""
    rows = [
        {
            "host": name,
            "id": int(hosts[name]["id"]),
            "address": _host_port(hosts[name]["address"], hosts[name]["port"]),
            "http": _host_port(hosts[name]["address"], hosts[name]["http_port"]),
            "etcd": _host_port(hosts[name]["address"], hosts[name].get("etcd_port", "")),
        }
        for name in names
    ]
    return sorted(rows, key=lambda row: row["id"])


def certificate_subjects(
    nodes: Iterable[Mapping[str, Any]], hosts: Mapping[str, Mapping[str, Any]], extra_names: list[str]
) -> list[dict[str, Any]]:
    """Return the `id` of each node, with the host `names` for its certificate."""
    return [{"id": node["id"], "names": [hosts[node["host"]]["address"], *extra_names]} for node in nodes]


def playbook_command(name: str, inventories: Iterable[str]) -> str:
    """Return the command that runs one of our playbooks from the current directory.

    It names the inventories in use (`ansible_inventory_sources`), because the default one may describe another cluster.
    """
    words = ["ansible-playbook"]
    for inventory in inventories:
        words += ["-i", os.path.relpath(inventory)]
    return shlex.join([*words, f"paxos.twisted.{Path(name).stem}"])


def change_problems(
    new_config: str, current_configs: Mapping[str, str], stop_all: bool, replaced_ids: Iterable[int] = ()
) -> list[str]:
    """Check that a new cluster.yml can be applied to an existing cluster.

    Nodes with different shared settings reject each other, so a rolling restart cannot change those settings.

    Args:
        new_config: The new cluster.yml.
        current_configs: The current cluster.yml by host, or "" if a host has none.
        stop_all: Whether all nodes will be stopped for the change.
        replaced_ids: IDs of the nodes being replaced, whose addresses may change.
    """
    new, replaced = yaml.safe_load(new_config), set(replaced_ids)
    new["nodes"] = [node for node in new["nodes"] if node["id"] not in replaced]
    changes: dict[str, list[str]] = {}
    for host, text in current_configs.items():
        old = _parse_yaml(text)
        if old:
            for change in _differences(old, new):
                changes.setdefault(change, []).append(host)
    if not changes:
        return []
    summary = "; ".join(changes)
    for key in IMMUTABLE_KEYS:
        if any(change.startswith(f"{key}: ") for change in changes):
            return [
                f"the nodes' data was written with different settings, which cannot change ({summary}); "
                "undo the change in the inventory. The only other way is a new cluster: run backup.yml, delete the "
                "cluster and its data with destroy.yml, and then run restore.yml with the file that backup.yml named"
            ]
    if any(change.startswith(INITIAL_KEYS) for change in changes):
        return [
            f"the inventory holds only the initial state quota and session TTL ({summary}); undo the change in the "
            "inventory, and run `paxosctl settings set` to change the current value without downtime"
        ]
    if stop_all:
        return []
    return [
        f"cluster-wide settings would change: {summary}. To stop all nodes and apply them, pass -e "
        f"deploy_stop_all=yes, "
        f"or undo the change in the inventory"
    ]


def changes_members(nodes: Mapping[str, Facts], new_config: str) -> bool:
    """Return whether deploying the cluster.yml in `new_config` requires a membership change.

    It does if an existing cluster gets different nodes, different addresses or a node with a new data directory.
    `nodes` maps each host to its facts.
    """
    old, new = _current_configs(nodes), yaml.safe_load(new_config)
    differ = (_addresses(config, kind) != _addresses(new, kind) for config in old for kind in ADDRESS_KEYS)
    return bool(old) and (len(old) < len(nodes) or any(differ))


def bootstrap_problems(
    machines: Mapping[str, Facts | None],
    nodes: list[str],
    cluster: str,
    record: str = "",
    inventories: Iterable[str] = (),
) -> list[str]:
    """Check that bootstrapping would not replace an existing cluster.

    Args:
        machines: Facts by host.
        nodes: The hosts that would found the cluster.
        cluster: The inventory's cluster name.
        record: The path of the file in which the controller records a deployment.
        inventories: The inventories in use, for the commands that the messages suggest.
    """
    known = {host: facts for host, facts in machines.items() if facts}
    if any(known[host]["data"]["has_log"] for host in nodes if host in known):
        return []
    if with_data := [host for host, facts in known.items() if facts["data"]["has_log"]]:
        finding = f"{_hosts_have(with_data)} data. Add the new nodes first, then remove the old."
    elif have_run := [host for host, facts in known.items() if _has_run(facts)]:
        finding = f"{_hosts_have(have_run)} run before. Are the disks mounted?"
    elif are_clients := [host for host, facts in known.items() if facts["client_config"]]:
        # Clients are configured only once the nodes are ready. Their backup timers would soon replace the real backups.
        finding = f"{_hosts_have(are_clients)} a client configuration of this cluster. Are these the right nodes?"
    elif os.path.exists(record):
        finding = (
            f"{os.path.normpath(record)} records that the cluster was deployed. Are the disks mounted, and are the "
            "hosts, ansible_user, ansible_become, cluster_user_root and cluster_data_root the same as then?"
        )
    else:
        return []
    return [
        f"no node has data, but {finding} If the data is lost, restore a backup: "
        f"{playbook_command('restore.yml', inventories)}. To give up the old cluster and start empty, first run: "
        f"{playbook_command('destroy.yml', inventories)} -e confirm={cluster}"
    ]


def ownership_problems(machines: Mapping[str, Inspection], cluster: str, authorities: Collection[str]) -> list[str]:
    """Check that no host belongs to another cluster. Different clusters often share a name.

    Only the first CA of a host counts, which issued its certificates. The others may be a root that clusters share.

    Args:
        machines: The result of the paxos_facts module by host.
        cluster: The inventory's cluster name.
        authorities: The fingerprints of the CAs that identify the inventory's cluster, and "none" if it may have no CA.
    """
    problems = []
    for host, machine in machines.items():
        if not (facts := machine.get("facts")):
            continue
        name, issuer = facts["cluster"], next(iter(facts["authorities"]), "none")
        if name and name != cluster:
            problems.append(
                f"{host} runs cluster {name!r}, not {cluster!r}. Use other hosts, or that cluster's inventory"
            )
        elif (name or facts["authorities"]) and issuer not in authorities:
            problems.append(
                f"{host} and cluster_cert_dir do not have the same CA, so its cluster may be someone else's. In that "
                f"case, choose another cluster_name. If it is yours, restore the certificate directory, or move it "
                f"here from the clone that deployed it (ansible/.secrets/INVENTORY-{cluster}); only if that is lost, "
                f"add -e confirm_ca={issuer}"
            )
        elif facts["unit_config"] not in ("", f"{facts['layout']['node_dir']}/cluster.yml"):
            problems.append(
                f"{host} runs this cluster from {facts['unit_config']}. Restore the previous cluster_user_root"
            )
        elif not name and next(iter(facts["other_mode_authorities"]), None) in authorities:
            deployed, advice = ("without", "Set ansible_become: false") if facts["is_root"] else ("with", "Use sudo")
            problems.append(f"{host} runs this cluster, but it was deployed {deployed} root. {advice}, as before")
    return problems


def start_problems(
    nodes: Mapping[str, Facts],
    init_hosts: Iterable[str],
    ids: Mapping[str, int],
    replaced: str = "",
    inventories: Iterable[str] = (),
) -> list[str]:
    """Check that every node's data directory allows it to start.

    A member without data may rejoin only on explicit request, because its disk may just be unmounted. [rule 53]

    Args:
        nodes: Facts by host.
        init_hosts: Hosts that are allowed to start without data.
        ids: Node IDs by host.
        replaced: The host being replaced, or "".
        inventories: The inventories in use, for the commands that the messages suggest.
    """
    if problems := _stranded_problems(nodes, replaced, inventories):
        return problems
    allowed = set(init_hosts)
    empty = [host for host, facts in nodes.items() if not facts["data"]["has_log"]]
    with_data = [host for host in nodes if host not in empty]
    members = {node for host in with_data for node in _addresses(_parse_yaml(nodes[host]["config"]))}
    problems = _leftover_problems(nodes, [host for host in empty if host != replaced])  # Its directory is renamed.
    for host in allowed.intersection(with_data):
        problems.append(f"{host}: already has a log; remove it from paxosnode_init_hosts")
    missing = [host for host in empty if host not in {*allowed, replaced} and ids[host] in members]
    if set(empty) - {*allowed, replaced} and any(facts["data"]["restoring"] for facts in nodes.values()):
        return ["a restore was interrupted; run restore.yml again with the same backup"]
    if with_data and len(missing) > 1 and 2 * len(missing) >= len(members):
        # New nodes could not join without a quorum, and would leave empty directories where the disks belong.
        problems.append(
            f"{_hosts_have(missing)} no data, but {_hosts_have(with_data)} data. Are their disks mounted? If they "
            "are lost, so is the quorum. "
            f"Either go back to a backup with {playbook_command('restore.yml', inventories)}, "
            "or first follow `paxosctl guide operations recover-from-quorum-loss`, and then run: "
            f"{playbook_command('scale.yml', inventories)} -e '{json.dumps({'paxosnode_init_hosts': missing})}'"
        )
    elif with_data and len(missing) == 1:
        problems.append(
            f"{_hosts_have(missing)} no data, but {_hosts_have(with_data)} data. Is its disk mounted? If "
            f"it is lost, run: "
            f"{playbook_command('replace.yml', inventories)} -e replace_node={missing[0]}"
        )
    elif with_data and missing:
        problems.append(
            f"{_hosts_have(missing)} no data, but {_hosts_have(with_data)} data. Are their disks "
            f"mounted? If they are new or lost, run: "
            f"{playbook_command('scale.yml', inventories)} -e '{json.dumps({'paxosnode_init_hosts': missing})}'"
        )
    return problems


def stranded_hosts(nodes: Mapping[str, Facts]) -> list[str]:
    """Return the nodes that run without their files, and whose memory may therefore be the last copy of the data."""
    return [
        host
        for host, facts in nodes.items()
        # A node that keeps failing to start from such a directory is only "activating", and has nothing in its memory.
        if facts["unit"]["active"] == "active" and (facts["data"]["is_marked_lost"] or not facts["data"]["has_log"])
    ]


def space_problems(facts: Facts, host_count: int, archives_mb: int = 0) -> list[str]:
    """Check that there is room for the first release and for the archives. A disk quota may be lower.

    On a network file system, each of the `host_count` hosts is assumed to install its release in the same place.
    """
    copies = host_count if NETWORK_FILE_SYSTEMS.fullmatch(facts["programs"]["file_system"]) else 1
    needed_mb = archives_mb + (0 if facts["programs"]["complete"] else copies * (RELEASE_MB + INTERPRETER_MB))
    if (free_mb := facts["programs"]["free_mb"]) >= needed_mb:
        return []
    return [
        f"has {free_mb} MB left for {facts['layout']['install_dir']}, but the programs need {needed_mb}; "
        + space_advice(facts)
    ]


def installation_problems(facts: Facts, release: str, interpreter: str) -> list[str]:
    """Check that there is room for a release and for its interpreter's directory, unless the host has them.

    All hosts install at once. If that filled the disks of the nodes' logs, the whole cluster would stop.
    """
    programs = facts["programs"]
    needed_mb = 0 if release in programs["complete"] else RELEASE_MB
    needed_mb += 0 if interpreter in programs["archives"] else INTERPRETER_MB
    if needed_mb and facts["data"]["has_log"] and facts["data"]["mount"] == programs["mount"]:
        needed_mb += FREE_MB_MIN
    if programs["free_mb"] >= needed_mb:
        return []
    directory = facts["layout"]["install_dir"]
    return [f"has {programs['free_mb']} MB left for {directory}, but needs {needed_mb}; {space_advice(facts)}"]


def space_advice(facts: Facts) -> str:
    """Explain how to make room for programs. A deployed cluster cannot change its `cluster_user_root`."""
    is_movable = not (facts["is_root"] or facts["config"] or facts["client_config"])
    return f"free some space, or set cluster_{'user_root' if is_movable else 'install_dir'} to a place that has more"


def configured_cluster_name(facts: Facts) -> str:
    """Return the cluster name in the host's node configuration, or "" if it has none."""
    return str(_parse_yaml(facts["config"]).get("cluster", ""))


def unreachable_reason(text: str) -> str:
    """Summarize an SSH error and suggest a fix."""
    return _summarize_error(text)


def _has_run(facts: Facts) -> bool:
    return bool(facts["unit"]["enabled"] == "enabled" or facts["has_daemon_log"] or facts["data"]["set_aside"])


def _id_problems(nodes: list[str], hosts: Mapping[str, Mapping[str, Any]]) -> list[str]:
    problems = []
    owners: dict[int, str] = {}
    for host in nodes:
        value = hosts[host]["variables"].get("paxosnode_id")
        text = str(value)
        if value is None:
            problems.append(f"{host} has no paxosnode_id; assign it a permanent ID from 1 to 999")
        elif not text.isdecimal() or not 1 <= int(text) <= 999:
            problems.append(f"{host}: paxosnode_id is {value!r}; it must be a number from 1 to 999")
        elif int(text) in owners:
            problems.append(f"{host}: paxosnode_id {text} is already used by {owners[int(text)]}")
        else:
            owners[int(text)] = host
    return problems


def _address_problems(hosts: Mapping[str, Mapping[str, Any]]) -> list[str]:
    problems = []
    endpoints: dict[str, str] = {}
    for host, host_info in hosts.items():
        address = str(host_info["address"])
        setting = f"{host}: {host_info['address_variable']} is {address!r}"
        if address in ("", PLACEHOLDER) or not (_is_ip(address) or HOST_NAME.fullmatch(address)):
            problems.append(f"{setting}; set paxosnode_address to the host's IP address or DNS name")
            continue
        if _is_ip(address) and ipaddress.ip_address(address).is_loopback and len(hosts) > 1:
            problems.append(
                f"{setting}, a loopback address; set paxosnode_address to one that the other hosts can reach"
            )
        duplicates = [
            other for other, other_info in hosts.items() if other != host and str(other_info["address"]) == address
        ]
        if duplicates and "paxosnode_id" not in host_info["variables"]:
            problems.append(
                f"{host}: {address} is the address of {duplicates[0]}; use {duplicates[0]} instead of {host}, "
                "or give each host its own paxosnode_address"
            )
        kinds = [kind for kind in ("port", "http_port", "etcd_port") if kind in host_info]
        for kind in kinds if "paxosnode_id" in host_info["variables"] else ():
            port = str(host_info[kind])
            if not port.isdecimal() or not 1 <= int(port) <= 65535:
                problems.append(f"{host}: its {kind} is {host_info[kind]!r}; it must be a number from 1 to 65535")
                continue
            endpoint = _host_port(address, host_info[kind])
            if endpoint in endpoints:
                problems.append(f"{host}: {endpoint} is already used by {endpoints[endpoint]}")
            endpoints[endpoint] = host
    return problems


@functools.cache
def _load_options() -> dict[str, Mapping[str, Any]]:
    """Return the argument specs of all roles, by variable."""
    options = {}
    for specification in sorted(project.COLLECTION_DIR.glob("roles/*/meta/argument_specs.yml")):
        for entry in yaml.load(specification.read_text(), FAST_YAML_LOADER)["argument_specs"].values():
            options.update(entry.get("options", {}))
    return options


def _merge_hosts(texts_by_host: Mapping[str, Iterable[str]]) -> list[str]:
    """Return each text once, after the names of the hosts that it applies to."""
    hosts_by_text: dict[str, list[str]] = {}
    for host, texts in texts_by_host.items():
        for text in texts:
            hosts_by_text.setdefault(text, []).append(host)
    return [
        f"{_join_names(hosts[:3])}{' …' if len(hosts) > 3 else ''}: {text}" for text, hosts in hosts_by_text.items()
    ]


def _variable_problems(variables: Mapping[str, Any]) -> list[str]:
    """Check variables against the argument specs. Ansible ignores misspelled names and reports bad values late.

    An unknown name is an error only if it can hardly be another role's. `inventory_warnings` reports the doubtful ones.
    """
    options = _load_options()
    problems = [_application_problem(variables)]
    problems += [_value_problem(name, value, options[name]) for name, value in variables.items() if name in options]
    for name in _list_unknown_variables(variables):
        if name.startswith(OWN_PREFIXES) or any(_is_typo(name, option) for option in options):
            advice = "If it belongs to another role, list it in cluster_foreign_variables"
            problems.append(f"{_describe_unknown_variable(name)} {advice}")
    return [problem for problem in problems if problem]


def _list_unknown_variables(variables: Mapping[str, Any]) -> list[str]:
    patterns = variables.get("cluster_foreign_variables") or []
    return [
        name
        for name in variables
        if name not in _load_options() and not any(fnmatch.fnmatchcase(name, str(pattern)) for pattern in patterns)
    ]


def _is_typo(name: str, option: str) -> bool:
    """Return whether one wrong, missing or extra character, or two swapped ones, turn `option` into `name`."""
    if abs(len(name) - len(option)) > 1 or name == f"{option}s":  # A plural, such as backup_dirs, is another word.
        return False
    start = 0
    while start < len(name) and name[start : start + 1] == option[start : start + 1]:
        start += 1
    typed = name[start:]
    meant = option[start:]
    is_swap = typed[:2] == meant[:2][::-1] and typed[2:] == meant[2:]
    return is_swap or typed[1:] in (meant, meant[1:]) or typed == meant[1:]


def _describe_unknown_variable(name: str) -> str:
    suggestions = difflib.get_close_matches(name, sorted(_load_options()), 1, cutoff=0.85)
    advice = (
        f"did you mean {suggestions[0]}?" if suggestions else "`ansible-doc -t role paxos.twisted.ROLE` lists them."
    )
    return f"unknown variable {name}; {advice}"


def _application_problem(variables: Mapping[str, Any]) -> str:
    """Check that `cluster_application` is either built in or has a source."""
    source = Path(variables.get("cluster_source") or project.PROJECT_DIR)
    built_in = sorted(file.parent.name for file in source.glob("paxos_twisted/apps/*/__init__.py"))
    name, has_source = variables.get("cluster_application", "bank"), variables.get("cluster_application_source")
    if not re.fullmatch(r"\w[\w-]*|\w+(\.\w+)+(?<!\.py)", str(name)):
        return f"cluster_application is {name!r}; it must be a name, and a path belongs in cluster_application_source"
    if name == "etcd" and variables.get("cluster_engine") == "epaxos":
        return "the etcd application needs a total order, so cluster_engine must be multipaxos or primary-backup"
    if has_source and name in built_in:
        return f"cluster_application_source is set, so cluster_application must name your application, not {name!r}"
    if built_in and name not in built_in and not (has_source or variables.get("cluster_extra_wheels")):
        choices = " or ".join(built_in)
        return f"cluster_application is {name!r}; it must be {choices}, unless cluster_application_source is set"
    return ""


def _value_problem(name: str, value: Any, option: Mapping[str, Any]) -> str:
    choices = option.get("choices")
    if name in QUANTITIES:
        pattern, example = QUANTITIES[name]
        is_valid = not isinstance(value, bool) and bool(re.fullmatch(pattern, str(value)))
        return "" if is_valid else f"{name} is {value!r}; it must be written like {example}"
    if not choices and (problem := _conversion_problem(name, value, option)):
        return problem
    if choices and value not in choices:
        return f"{name} is {value!r}; it must be {' or '.join(map(str, choices))}"
    if name == "cluster_base_port" and value not in ("auto", "standard"):
        is_valid = str(value).isdecimal() and 1024 <= int(value) <= 65535 - len(PORTS)
        return "" if is_valid else f"{name} is {value!r}; it must be auto, standard or a number from 1024 to 65526"
    if name == "cluster_name" and not CLUSTER_NAME.fullmatch(str(value)):
        return f"{name} is {value!r}; it must be a letter or digit, and up to 62 more of these or '.', '_' and '-'"
    if name == "backup_dir" and not str(value).startswith(("/", "{{")):
        return f"{name} is {value!r}; it must be an absolute path, without ~"
    if name in PORTS_AND_IDS:  # validated by _id_problems and _address_problems
        return ""
    if option["type"] == "int" and not (isinstance(value, int) or str(value).isdecimal()):
        return f"{name} is {value!r}; it must be an integer"
    if option["type"] == "bool" and value is not None and str(value).lower() not in (*TRUE_WORDS, *FALSE_WORDS):
        return f"{name} is {value!r}; it must be true or false"
    if name in ("cluster_extra_wheels", "cluster_tls_extra_names", "cluster_foreign_variables") and isinstance(
        value, str
    ):
        return f"{name} is {value!r}; it must be a list"
    if option["type"] in ("str", "path") and isinstance(value, list | Mapping):
        return f"{name} must be a string. If another role uses this name, set it only for that role's play or hosts"
    if option["type"] == "dict" and not isinstance(value, Mapping):
        return f"{name} is {value!r}; it must be a mapping"
    return ""


def _conversion_problem(name: str, value: Any, option: Mapping[str, Any]) -> str:
    """Refuse a value that YAML has turned into another type. Converting it back would not restore what was written."""
    expected = option.get("elements", option["type"])
    for item in value if isinstance(value, list) and option["type"] == "list" else [value]:
        if expected == "int" and isinstance(item, bool):
            return f"{name} was read as {str(item).lower()}; it must be an integer"
        if expected in ("str", "path") and isinstance(item, bool | int | float | datetime.date):
            return f"{name} was read as the {_describe_type(item)} {item}; it must be text, so put it in quotes"
    return ""


def _describe_type(value: object) -> str:
    if isinstance(value, bool):
        return "truth value"
    return "date" if isinstance(value, datetime.date) else "number"


def _host_problems(facts: Facts) -> list[str]:
    problems = [
        f"has no {command} command; install {package}"
        for command, package in (("ss", "iproute2"), ("tar", "tar"), ("gzip", "gzip"))
        if command not in facts["commands"]
    ]
    if facts["is_root"] and not facts["has_systemd"]:
        problems.append("does not run systemd; deploy as an ordinary user, with ansible_become: false")
    if not facts["survives_logout"]:
        problems.append(f"would stop the services at logout; run `loginctl enable-linger` there as {facts['user']}")
    if not facts["programs"]["is_executable"]:
        problems.append(f"cannot run programs in {facts['layout']['install_dir']} (noexec); set cluster_install_dir")
    directories = (facts["layout"][name] for name in ("install_dir", "node_dir", "state_dir"))
    if path := next((path for path in directories if not re.fullmatch(r"[\w@+=:,./-]+", path)), ""):
        problems.append(f"the path {path!r} has special characters; choose another directory in the inventory")
    return problems


def _platform_problems(facts: Facts) -> list[str]:
    problems = []
    library, version = facts["libc"]
    if library != "glibc" or tuple(map(int, version.split(".")[:2])) < GLIBC_MIN:
        problems.append("needs glibc 2.17 or later, for which the interpreter and the dependencies are built")
    if facts["machine"] not in MACHINES:
        problems.append(f"has the architecture {facts['machine']}, but releases are built for {_join_names(MACHINES)}")
    return problems


def _get_data_dir(facts: Facts) -> str:
    return f"{facts['layout']['state_dir']}/data"


def _get_configured_data_dir(facts: Facts) -> str:
    """Return the data directory in the host's node configuration, or "" if it has none."""
    return str((_parse_yaml(facts["config"]).get("nodes") or [{}])[0].get("data_dir", ""))


def _is_deployed(facts: Facts) -> bool:
    """Return whether a node already uses the host's data directory, even if that is empty during a replacement."""
    return facts["data"]["has_log"] or _get_configured_data_dir(facts) == _get_data_dir(facts)


def _stranded_problems(nodes: Mapping[str, Facts], replaced: str = "", inventories: Iterable[str] = ()) -> list[str]:
    """Refuse to go on while a node runs without its files. A playbook could restart it, and so erase its memory."""
    stranded = stranded_hosts(nodes)
    if set(stranded) <= {replaced}:  # replace.yml checks that the other nodes have a quorum before it stops this one.
        return []
    advice = "Then follow `paxosctl guide runbooks PaxosDataFilesLost`"
    if len(stranded) == 1 and len(nodes) > 2:
        advice = f"Then run: {playbook_command('replace.yml', inventories)} -e replace_node={stranded[0]}"
    return [
        f"{_hosts_have(stranded)} lost data files, and the memory of a running node may be the last copy. Stop no "
        f"node before you have run `paxosctl backup FILE`. {advice}"
    ]


def _node_problems(
    facts: Facts, allow_network_storage: bool, allow_temporary_storage: bool, starts_nodes: bool
) -> list[str]:
    problems, data, directory = [], facts["data"], _get_data_dir(facts)
    if starts_nodes and data["free_mb"] < FREE_MB_MIN:
        problems.append(
            f"has {data['free_mb']} MB left at {data['mount']}, but a node needs {FREE_MB_MIN} or more; "
            f"free some disk space"
        )
    if not data["is_writable"]:
        problems.append(f"cannot write to {directory}; set cluster_data_root to a writable directory")
    if NETWORK_FILE_SYSTEMS.fullmatch(data["file_system"]) and not (allow_network_storage or data["has_log"]):
        problems.append(
            f"{directory} is on a network file system ({data['file_system']}), so the replicas would depend on one "
            "file server; set cluster_data_root to a permanent directory on a local disk, or accept the risk with "
            "cluster_allow_network_storage"
        )
    if data["cleaner"] and not (allow_temporary_storage or _is_deployed(facts)):
        problems.append(
            f"its data in {directory} could be lost, because {data['cleaner']}; set cluster_data_root to a permanent "
            "directory on a local disk, or accept the risk with cluster_allow_temporary_storage"
        )
    if (configured := _get_configured_data_dir(facts)) and not _is_deployed(facts):
        problems.append(
            f"its data is in {configured}, not in {directory}; restore the previous cluster_data_root, or see "
            "`paxosctl guide deployment move-the-data`"
        )
    return problems


def _differences(old: Mapping[str, Any], new: Mapping[str, Any]) -> list[str]:
    differences = []
    for key in SHARED_KEYS:
        if key == "nodes":
            for kind in ADDRESS_KEYS:
                before, after = _addresses(old, kind), _addresses(new, kind)
                differences += [
                    f"{kind} of node {node_id}: {before[node_id]} becomes {after[node_id]}"
                    for node_id in after
                    if before.get(node_id, after[node_id]) != after[node_id]
                ]
        elif old.get(key) != new.get(key):
            differences.append(f"{key}: {old.get(key)!r} becomes {new.get(key)!r}")
    return differences


def _addresses(cluster: Mapping[str, Any], kind: str = "address") -> dict[int, str]:
    return {node["id"]: node.get(kind, "") for node in cluster.get("nodes", [])}


def _current_configs(nodes: Mapping[str, Facts]) -> list[dict[str, Any]]:
    """Return the parsed cluster.yml of each node that has data."""
    return [_parse_yaml(facts["config"]) for facts in nodes.values() if facts["data"]["has_log"]]


def _leftover_problems(nodes: Mapping[str, Facts], empty: Iterable[str]) -> list[str]:
    return [
        f"{host}: its data directory holds {_join_names(entries)} but no node log; move those files away"
        for host in empty
        if (entries := _unexpected_entries(nodes[host]["data"]["entries"]))
    ]


def _unexpected_entries(entries: Iterable[str]) -> list[str]:
    """Return the files that prevent initialization, which itself removes an unfinished database."""
    unfinished = ("node.db.new", "node.db.new-wal", "node.db.new-shm", "node.db.new-journal")
    return [entry for entry in entries if entry not in ("lost+found", "lock", *unfinished)]


def _parse_yaml(text: str) -> dict[str, Any]:
    try:
        value = yaml.safe_load(text)
    except yaml.YAMLError:
        return {}
    return value if isinstance(value, dict) else {}


def _summarize_error(text: str) -> str:
    """Reduce verbose SSH or sudo output to a cause and a fix."""
    for pattern, message in (
        ("waiting for privilege escalation prompt", UNKNOWN_SUDO_PROMPT),
        ("Timed out waiting for become", UNKNOWN_SUDO_PROMPT),
        ("Permission denied", "SSH authentication failed; check ansible_user and ansible_ssh_private_key_file"),
        ("REMOTE HOST IDENTIFICATION HAS CHANGED", "its host key has changed; see ssh-keygen -R"),
        (
            "Host key verification failed",
            "its host key is not known; log in once with ssh, and compare the fingerprint",
        ),
        ("Connection refused", "the SSH connection was refused; check the address and that sshd is running"),
        ("timed out", "no response; check the address and that the host is up"),
        ("Timed out after", "no response; check that the host is up, and that none of its file systems hangs"),
        ("No route to host", "no response; check the address and that the host is up"),
        ("UNKNOWN port 65535", "the jump host cannot connect to it; check the address and that the host is up"),
        ("Could not resolve hostname", "its name does not resolve; set ansible_host to its IP address"),
        ("password is required", NO_SUDO),
        ("Missing sudo password", NO_SUDO),
        ("sudoers file", NO_SUDO),
        ("sudo: not found", NO_SUDO),
        ("sudo: command not found", NO_SUDO),
        ("not found", "a program is missing: " + " ".join(text.split())[:200]),
    ):
        if pattern in text:
            return message
    return " ".join(text.split())[:300]


def _is_ip(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return "%" not in text


def _hosts_have(hosts: list[str]) -> str:
    return f"{_join_names(hosts)} {'has' if len(hosts) == 1 else 'have'}"


def _host_port(address: Any, port: Any) -> str:
    return f"[{address}]:{port}" if ":" in str(address) else f"{address}:{port}"


def _join_names(values: Iterable[Any]) -> str:
    texts = [str(value) for value in values]
    return " and ".join([", ".join(texts[:-1]), texts[-1]]) if len(texts) > 1 else "".join(texts)


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {
            "own_hosts": own_hosts,
            "cluster_hosts": cluster_hosts,
            "with_variables": with_variables,
            "unconfigured_inventory_problem": unconfigured_inventory_problem,
            "inventory_problems": inventory_problems,
            "variable_names": variable_names,
            "inventory_warnings": inventory_warnings,
            "installation_problems": installation_problems,
            "machine_problems": machine_problems,
            "full_disk_hosts": full_disk_hosts,
            "storage_warnings": storage_warnings,
            "plan_deployment": plan_deployment,
            "readiness_problems": readiness_problems,
            "has_quorum_without": has_quorum_without,
            "is_cluster_down": is_cluster_down,
            "port_problems": port_problems,
            "cluster_nodes": cluster_nodes,
            "collect_facts": collect_facts,
            "bind_problems": bind_problems,
            "certificate_subjects": certificate_subjects,
            "playbook_command": playbook_command,
            "change_problems": change_problems,
            "stranded_hosts": stranded_hosts,
            "space_problems": space_problems,
            "space_advice": space_advice,
            "start_problems": start_problems,
            "changes_members": changes_members,
            "bootstrap_problems": bootstrap_problems,
            "ownership_problems": ownership_problems,
            "host_port": _host_port,
            "configured_cluster_name": configured_cluster_name,
            "unreachable_reason": unreachable_reason,
        }
