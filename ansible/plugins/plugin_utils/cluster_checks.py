"""Checks that a deployment agrees with the cluster that the hosts already run, and with its data."""

import json
import os
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Any

import yaml
from ansible_collections.paxos.twisted.plugins.plugin_utils.messages import hosts_have, join_names, playbook_command
from ansible_collections.paxos.twisted.plugins.plugin_utils.planning import Inspection

if TYPE_CHECKING:
    from ansible_collections.paxos.twisted.plugins.modules.paxos_facts import Facts

INITIAL_KEYS = ("session_ttl_slots", "state_quota_mib")
"""Keys of cluster.yml that hold the initial value of a replicated setting."""

IMMUTABLE_KEYS = ("engine", "application", "primary_backup")
"""Keys that cannot change once nodes have data, because a node rejects data written with other values."""

SHARED_KEYS = ("cluster", *IMMUTABLE_KEYS, *INITIAL_KEYS, "profile", "security", "leader_election", "nodes")
"""Keys that must be equal on all nodes at all times. A rolling restart applies the others (docs/configuration.md)."""

ADDRESS_KEYS = ("address", "http", "etcd")
"""Keys of a node's addresses in cluster.yml."""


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
        old = parse_yaml(text)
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
        finding = f"{hosts_have(with_data)} data. Add the new nodes first, then remove the old."
    elif have_run := [host for host, facts in known.items() if _has_run(facts)]:
        finding = f"{hosts_have(have_run)} run before. Are the disks mounted?"
    elif are_clients := [host for host, facts in known.items() if facts["client_config"]]:
        # Clients are configured only once the nodes are ready. Their backup timers would soon replace the real backups.
        finding = f"{hosts_have(are_clients)} a client configuration of this cluster. Are these the right nodes?"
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
    members = {node for host in with_data for node in _addresses(parse_yaml(nodes[host]["config"]))}
    problems = _leftover_problems(nodes, [host for host in empty if host != replaced])  # Its directory is renamed.
    for host in allowed.intersection(with_data):
        problems.append(f"{host}: already has a log; remove it from paxosnode_init_hosts")
    missing = [host for host in empty if host not in {*allowed, replaced} and ids[host] in members]
    if set(empty) - {*allowed, replaced} and any(facts["data"]["restoring"] for facts in nodes.values()):
        return ["a restore was interrupted; run restore.yml again with the same backup"]
    if with_data and len(missing) > 1 and 2 * len(missing) >= len(members):
        # New nodes could not join without a quorum, and would leave empty directories where the disks belong.
        problems.append(
            f"{hosts_have(missing)} no data, but {hosts_have(with_data)} data. Are their disks mounted? If they "
            "are lost, so is the quorum. "
            f"Either go back to a backup with {playbook_command('restore.yml', inventories)}, "
            "or first follow `paxosctl guide operations recover-from-quorum-loss`, and then run: "
            f"{playbook_command('scale.yml', inventories)} -e '{json.dumps({'paxosnode_init_hosts': missing})}'"
        )
    elif with_data and len(missing) == 1:
        problems.append(
            f"{hosts_have(missing)} no data, but {hosts_have(with_data)} data. Is its disk mounted? If "
            f"it is lost, run: "
            f"{playbook_command('replace.yml', inventories)} -e replace_node={missing[0]}"
        )
    elif with_data and missing:
        problems.append(
            f"{hosts_have(missing)} no data, but {hosts_have(with_data)} data. Are their disks "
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


def configured_cluster_name(facts: Facts) -> str:
    """Return the cluster name in the host's node configuration, or "" if it has none."""
    return str(parse_yaml(facts["config"]).get("cluster", ""))


def _has_run(facts: Facts) -> bool:
    return bool(facts["unit"]["enabled"] == "enabled" or facts["has_daemon_log"] or facts["data"]["set_aside"])


def _stranded_problems(nodes: Mapping[str, Facts], replaced: str = "", inventories: Iterable[str] = ()) -> list[str]:
    """Refuse to go on while a node runs without its files. A playbook could restart it, and so erase its memory."""
    stranded = stranded_hosts(nodes)
    if set(stranded) <= {replaced}:  # replace.yml checks that the other nodes have a quorum before it stops this one.
        return []
    advice = "Then follow `paxosctl guide runbooks PaxosDataFilesLost`"
    if len(stranded) == 1 and len(nodes) > 2:
        advice = f"Then run: {playbook_command('replace.yml', inventories)} -e replace_node={stranded[0]}"
    return [
        f"{hosts_have(stranded)} lost data files, and the memory of a running node may be the last copy. Stop no "
        f"node before you have run `paxosctl backup FILE`. {advice}"
    ]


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
    return [parse_yaml(facts["config"]) for facts in nodes.values() if facts["data"]["has_log"]]


def _leftover_problems(nodes: Mapping[str, Facts], empty: Iterable[str]) -> list[str]:
    return [
        f"{host}: its data directory holds {join_names(entries)} but no node log; move those files away"
        for host in empty
        if (entries := _unexpected_entries(nodes[host]["data"]["entries"]))
    ]


def _unexpected_entries(entries: Iterable[str]) -> list[str]:
    """Return the files that prevent initialization, which itself removes an unfinished database."""
    unfinished = ("node.db.new", "node.db.new-wal", "node.db.new-shm", "node.db.new-journal")
    return [entry for entry in entries if entry not in ("lost+found", "lock", *unfinished)]


def parse_yaml(text: str) -> dict[str, Any]:
    try:
        value = yaml.safe_load(text)
    except yaml.YAMLError:
        return {}
    return value if isinstance(value, dict) else {}
