"""A local cluster that grows by one node each time the same command is run, as the auction assignments require.

A node with an empty data directory cannot tell a new cluster from one whose members are down, so a new cluster waits
for all of its configured nodes (see `paxos_twisted.replica.durability.join_guard`). For the first server to serve
alone, the configuration therefore starts with one node. Each later server does what an operator would do: it adds
itself to the file, starts as a learner, and has the members admit it.
"""

import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from paxos_twisted.admin.admin_client import find_leader
from paxos_twisted.admin.membership_plan import ChangeRefusedError, find_latest_status
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import NODES_MAX
from paxos_twisted.common.types import NodeId, Role
from paxos_twisted.config.config import Config, ConfigError, load, parse
from paxos_twisted.config.render import HTTP_PORT_OFFSET, format_node
from paxos_twisted.storage import directory as data_directory
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.local.cluster import EXITED, LocalCluster
from paxos_twisted_lab.local.maintenance import reconfigure
from paxos_twisted_lab.local.ports import allocate_ports, are_free
from paxos_twisted_lab.local.processes import identify
from paxos_twisted_lab.local.state_file import lock_file, update_state

JOIN_LOCK_FILE: Final = "join.lock"
"""The lock that lets one node at a time change the membership."""

POLL_INTERVAL_S: Final = 0.25

REPORT_DELAY_S: Final = 3.0
"""The time after which a node says why it is not ready. Joining normally takes less."""


def claim_node(directory: Path, port: int | None, create_cluster: Callable[[], object]) -> NodeId:
    """Choose the node that this process will run, and prepare its configuration, certificate and data directory.

    A stopped node is reused before a new one is added, so a crashed server returns with its data.

    Args:
        directory: The cluster's directory.
        port: The node's port, or None for any node.
        create_cluster: Creates the cluster if it does not exist yet.

    Raises:
        ClusterError: The node with that port is running, or no node can be added.
    """
    directory.mkdir(parents=True, exist_ok=True)
    with update_state(directory) as state:  # Its lock keeps servers that start together from choosing the same node.
        create_cluster()
        cluster = LocalCluster(directory)
        cluster.initialize_if_new()
        config = cluster.config
        candidates = [node.id for node in config.nodes if port in (None, node.address.port)]
        if stopped := [node for node in candidates if not _is_running(cluster, node)]:
            # After a total failure, only the last survivor can serve without waiting for the others.
            node = max(stopped, key=lambda node: _get_last_write_ns(config.node(node).data_dir))
        elif port is not None and candidates:
            raise ClusterError(f"the server with port {port} is already running; choose another port, or omit it")
        else:
            config = _add_node(config, port)
            node = config.members[-1]
        LocalCluster(directory).refresh_certificates()  # The configuration may have a new node.
        if not (data_dir := config.node(node).data_dir).exists():
            data_directory.create(data_dir, config.shared.cluster, node)
        process = identify(os.getpid())
        assert process is not None
        state.nodes[node] = process
    return node


def _is_running(cluster: LocalCluster, node: NodeId) -> bool:
    """Return whether a node is running, even if it was started with `paxosnode` and so is not in the state file."""
    data_dir = cluster.config.node(node).data_dir
    return cluster.state(node) != EXITED or data_directory.get_lock_holder(data_dir) is not None


def _get_last_write_ns(data_dir: Path) -> int:
    """Return the Unix time at which a node last wrote to its data directory, or 0 if it has none."""
    return max((file.stat().st_mtime_ns for file in data_dir.glob("*")), default=0)


def _add_node(config: Config, port: int | None) -> Config:
    """Append a node to the configuration file, and return the new configuration."""
    if len(config.nodes) == NODES_MAX:
        raise ClusterError(f"{config.path} already has {NODES_MAX} servers, which is the maximum")
    last = config.nodes[-1]
    peer_port = port or last.address.port + 1
    ports = [peer_port, peer_port + HTTP_PORT_OFFSET]
    if not are_free(ports):
        if port is not None:
            raise ClusterError(f"port {ports[0]} or its HTTP port {ports[1]} is in use; choose another port")
        ports = allocate_ports(2)
    address, http = (Address(last.address.host, number) for number in ports)
    node = last.id + 1
    data_dir = os.path.relpath(last.data_dir.with_name(str(node)), config.path.parent)
    line = format_node(node, address, http, data_dir)
    # Appending keeps the user's comments, which parsing and rewriting the file would lose.
    text = f"{config.text.rstrip()}\n{line}\n"
    try:
        parse(text, str(config.path))
    except ConfigError as error:
        raise ClusterError(f"cannot append node {node} ({error.problems[0]}); add it by hand:\n{line}") from error
    temporary = config.path.with_name(f"{config.path.name}.new")
    temporary.write_text(text, encoding="utf-8")
    temporary.replace(config.path)  # Clients may be reading the file.
    return load(config.path)


def join_until_ready(directory: Path, node: NodeId, report: Callable[[str], None]) -> None:
    """Make a running node a member unless it is one, and return once it is ready. `report` receives the progress."""
    started_s = time.monotonic()
    reported = ""
    while True:
        with lock_file(directory / JOIN_LOCK_FILE):
            try:
                problem = _try_join(LocalCluster(directory), node)
            except (ChangeRefusedError, ClusterError, ConfigError) as error:
                problem = str(error)
        if not problem:
            report(f"server {node} is ready")
            return
        if problem != reported and time.monotonic() - started_s > REPORT_DELAY_S:
            reported = problem
            report(f"server {node} is waiting: {problem}")
        time.sleep(POLL_INTERVAL_S)


def _try_join(cluster: LocalCluster, node: NodeId) -> str:
    """Take the next step toward joining. Return "" if the node is a ready member, and otherwise why it is not."""
    statuses = cluster.statuses()
    status = statuses[node]
    if not isinstance(status, NodeStatus) or status.is_starting:
        return "it is starting"
    latest = find_latest_status(statuses)
    members = {NodeId(member.node): member.storage_id for member in latest.members}
    if members.get(node) == status.storage_id and status.role != Role.FENCED:
        stopped = [member for member in members if not _is_running(cluster, member)]
        if status.not_ready and stopped:
            return (
                f"the stopped servers ({', '.join(map(str, stopped))}) may hold later bids. Run this command once more "
                f"for each of them, or stop this server and delete {cluster.config_path.parent} to start over"
            )
        return status.not_ready
    if find_leader(statuses.values()) is None:
        return "there is no primary to admit it"
    # A change is refused unless the members that stay would be a majority. One survivor of several crashes is not, so
    # first remove the crashed members, and this node's former self if it has lost its data. They can join again later.
    if absent := [member for member in members if member == node or not _is_running(cluster, member)]:
        reconfigure(cluster.config_path, "member", "remove", *map(str, absent))
    reconfigure(cluster.config_path, "member", "add", str(node))
    return "it has just been admitted"
