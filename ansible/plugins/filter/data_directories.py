"""Jinja filters that compare the hosts' data directories with the inventory, and decide what a restore replaces."""

from collections.abc import Collection, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ansible_collections.paxos.twisted.plugins.modules.paxos_facts import Facts

IGNORED_ENTRIES = {"lost+found", "lock"}
"""What an empty data directory may contain."""


def identity_problems(
    machines: Mapping[str, Facts], cluster: str, ids: Mapping[str, Any], replaced: Collection[str] = ()
) -> list[str]:
    """Check that each data directory belongs to the cluster and to the node that the inventory expects there.

    Args:
        machines: Facts by host.
        cluster: The inventory's cluster name.
        ids: The node ID of each host whose data will be used. Other hosts may have the data of any former node.
        replaced: The hosts whose data the user has asked to set aside, whatever it is.
    """
    problems = []
    for host, facts in machines.items():
        identity = facts["data"]["identity"]
        if not identity or host in replaced:
            continue
        finding = f"{host}: {facts['layout']['state_dir']}/data belongs to node {identity['node']}"
        if identity["cluster"] != cluster:
            problems.append(
                f"{finding} of cluster {identity['cluster']!r}, not of {cluster!r}. Mount the right disk there, or "
                "move that directory away"
            )
        elif host in ids and int(ids[host]) != identity["node"]:
            problems.append(
                f"{finding}, but the inventory makes this host node {ids[host]}. Correct its ansible_host or "
                "paxosnode_id, or mount the right disk there"
            )
    return problems


def replaced_hosts(nodes: Mapping[str, Facts], digest: str) -> list[str]:
    """Return the nodes whose data a restore of the backup with this digest has to set aside.

    An interrupted restore of the same backup keeps what it has finished, unless a node has since started from that.
    """
    return [
        host
        for host, facts in nodes.items()
        if set(facts["data"]["entries"]) - IGNORED_ENTRIES and not _is_freshly_restored(facts, digest)
    ]


def _is_freshly_restored(facts: Facts, digest: str) -> bool:
    has_started = facts["unit"]["enabled"] == "enabled" or facts["unit"]["active"] == "active"
    return facts["data"]["restoring"] == digest and facts["data"]["has_log"] and not has_started


def describe_backup(path: str, header: Mapping[str, Any], origin: Mapping[str, Any]) -> str:
    """Say what a file on the controller holds.

    Args:
        path: The file.
        header: The JSON output of `paxosctl backup --verify`, which is empty for an export.
        origin: The `host` and the `path` at which the file was found, unless the user has named it.
    """
    name = f"{origin['path']} on {origin['host']}" if origin else path
    if not header:
        return f"{name}, an export"
    taken = datetime.fromtimestamp(header["wall_time_ms"] / 1000).astimezone().isoformat(timespec="seconds")
    return f"{name}, a backup of cluster {header['cluster']} from {taken}"


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {function.__name__: function for function in (identity_problems, replaced_hosts, describe_backup)}
