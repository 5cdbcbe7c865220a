"""Checks that the hosts have the platform, the ports and the disk space for a deployment."""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from ansible_collections.paxos.twisted.plugins.plugin_utils.cluster_checks import parse_yaml
from ansible_collections.paxos.twisted.plugins.plugin_utils.messages import join_names, summarize_error
from ansible_collections.paxos.twisted.plugins.plugin_utils.planning import Inspection

if TYPE_CHECKING:
    from ansible_collections.paxos.twisted.plugins.modules.paxos_facts import Facts

FREE_MB_MIN = 100
RELEASE_MB = 140
INTERPRETER_MB = 160
"""The space for an interpreter and its archive, which is deleted once it is unpacked."""
MACHINES = ("x86_64", "aarch64")
GLIBC_MIN = (2, 17)
NETWORK_FILE_SYSTEMS = re.compile(r"nfs4?|cifs|smb3|afs|ceph|lustre|gpfs|beegfs|9p|fuse\.(sshfs|glusterfs|ceph-fuse)")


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
            problems.append(f"{host}: {summarize_error(str(result.get('msg', result)))}")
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
    choices = f" (it has {join_names(address['alternatives'][:5])})" if address["alternatives"] else ""
    return [
        f"cannot listen on {address['text']} ({address['bind_error']}), which may be a public address or an SSH alias; "
        f"set paxosnode_address to an address of this host that the other hosts can reach{choices}"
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
        problems.append(f"has the architecture {facts['machine']}, but releases are built for {join_names(MACHINES)}")
    return problems


def _get_data_dir(facts: Facts) -> str:
    return f"{facts['layout']['state_dir']}/data"


def _get_configured_data_dir(facts: Facts) -> str:
    """Return the data directory in the host's node configuration, or "" if it has none."""
    return str((parse_yaml(facts["config"]).get("nodes") or [{}])[0].get("data_dir", ""))


def _is_deployed(facts: Facts) -> bool:
    """Return whether a node already uses the host's data directory, even if that is empty during a replacement."""
    return facts["data"]["has_log"] or _get_configured_data_dir(facts) == _get_data_dir(facts)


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
