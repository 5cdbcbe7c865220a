"""Maintenance operations on a local cluster: membership changes, upgrades, backups and restores."""

import json
import shutil
import subprocess
from collections.abc import Collection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec

from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.limits import ADMIN_TIMEOUT_S
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config, load
from paxos_twisted.config.yaml_loader import parse_yaml
from paxos_twisted.storage.directory import create
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.local.cluster import EXITED, LocalCluster
from paxos_twisted_lab.local.load_factor import load_factor
from paxos_twisted_lab.local.processes import make_python_command

OPERATION_TIMEOUT_S = 120.0
"""Timeout for maintenance operations on an idle host."""


def paxosctl(config: Path, *args: object, versions_ahead: int = 0) -> str:
    """Run `paxosctl`, optionally emulating a future version, and return its stdout.

    Raises:
        ClusterError: The command failed or timed out.
    """
    preamble = (
        f"from paxos_twisted_lab.local import next_version; next_version.emulate_future_version({versions_ahead}); "
        if versions_ahead
        else ""
    )
    program = [*make_python_command(), "-c", f"{preamble}from paxos_twisted.cli.main import main; main()"]
    program += [f"--config={config}", f"--timeout={ADMIN_TIMEOUT_S * load_factor():.0f}s"]
    timeout_s = OPERATION_TIMEOUT_S * load_factor()
    try:
        result = subprocess.run(
            [*program, *map(str, args)], capture_output=True, text=True, timeout=timeout_s, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise ClusterError(f"paxosctl {args[0]} timed out after {timeout_s:g} s") from error
    if result.returncode:
        raise ClusterError(f"paxosctl {args[0]}: {result.stderr.strip()}")
    return result.stdout


def remove_members(cluster: LocalCluster, nodes: Collection[NodeId]) -> None:
    """Remove nodes from the membership.

    Raises:
        ClusterError: The membership change failed.
    """
    config: Any = parse_yaml(load(cluster.config_path).text)[0]
    config["nodes"] = [entry for entry in config["nodes"] if entry["id"] not in nodes]
    path = cluster.directory / "without.yml"
    path.write_text(json.dumps(config, ensure_ascii=False), encoding="utf-8")
    reconfigure(path, "member", "apply")


def decommission(cluster: LocalCluster, nodes: Collection[NodeId]) -> None:
    """Remove nodes from the membership and stop them."""
    remove_members(cluster, nodes)
    cluster.stop(*nodes)


def wipe_data(cluster: LocalCluster, node: NodeId) -> None:
    """Replace a stopped node's data directory with an empty one."""
    path = cluster.config.node(node).data_dir
    shutil.rmtree(path)
    create(path, cluster.config.shared.cluster, node)


def wait_responsive(cluster: LocalCluster, *nodes: NodeId) -> dict[int, str]:
    """Wait until the given nodes (all by default) respond, whether or not they are members.

    Returns:
        The storage ID of each node that responded.

    Raises:
        ClusterError: A node exited or did not respond in time.
    """
    storage_ids: dict[int, str] = {}

    def poll() -> bool:
        statuses = [
            status
            for status in cluster.statuses().values()
            if isinstance(status, NodeStatus) and not status.is_starting
        ]
        storage_ids.update({status.node: status.storage_id for status in statuses})
        unresponsive = [node for node in nodes or cluster.members if node not in storage_ids]
        for node in unresponsive:
            if cluster.state(node) == EXITED:
                raise ClusterError(f"node {node} exited:\n{cluster.read_log_tail(node)}")
        return not unresponsive

    cluster.wait_until(poll, OPERATION_TIMEOUT_S, "a node is not responding")
    return storage_ids


def add_members(cluster: LocalCluster) -> None:
    """Wait until all configured nodes respond, and make them members.

    Raises:
        ClusterError: A node did not respond or was not added.
    """
    storage_ids = wait_responsive(cluster)
    output = reconfigure(cluster.config_path, "member", "apply")
    if missing := [node for node, storage_id in storage_ids.items() if storage_id not in output]:
        # A node that is unreachable during the change keeps its old membership entry.
        raise ClusterError(f"node {missing[0]} was not added")


def finalize_upgrade(cluster: LocalCluster) -> None:
    """Finalize an upgrade, which enables the newest format that all nodes support.

    Raises:
        ClusterError: The command failed.
    """
    reconfigure(cluster.config_path, "upgrade", "finalize")


def wait_upgraded(cluster: LocalCluster) -> None:
    """Wait until every node uses the newest format that it supports.

    Raises:
        ClusterError: The timeout expired.
    """

    def is_done() -> bool:
        return all(
            isinstance(status, NodeStatus) and status.format == status.newest_format
            for status in cluster.statuses().values()
        )

    cluster.wait_until(is_done, OPERATION_TIMEOUT_S, "a node still uses the old format")


def reconfigure(config: Path, *command: str) -> str:
    """Run a `paxosctl` command that starts a new epoch, and return its JSON output."""
    return paxosctl(config, "--output=json", *command, f"--wait={OPERATION_TIMEOUT_S / 2 * load_factor():.0f}s")


def back_up(config: Path, file: Path, *args: str, versions_ahead: int = 0) -> str:
    """Take a backup and return its state digest.

    Raises:
        ClusterError: The backup failed.
    """
    output = msgspec.json.decode(
        paxosctl(config, "--output", "json", "backup", file, *args, versions_ahead=versions_ahead)
    )
    return str(output["digest"])


def restore(config: Config, file: Path, versions_ahead: int = 0) -> str:
    """Restore a backup into a temporary cluster next to `file`, and return that cluster's state digest.

    Raises:
        ClusterError: The restore failed, or the cluster did not start.
    """
    shared = config.shared
    directory = file.parent / "cluster"
    with LocalCluster.create(directory, engine=shared.engine, application=shared.application, name="second") as cluster:
        shutil.rmtree(directory / "data")
        paxosctl(cluster.config_path, "restore", "--exact", file, "all", versions_ahead=versions_ahead)
        cluster.versions_ahead = dict.fromkeys(cluster.members, versions_ahead)
        # Start only one node, so that the state cannot change. With a quorum, auctions would close.
        cluster.start(cluster.members[0])
        wait_responsive(cluster, cluster.members[0])
        digest = back_up(cluster.config_path, directory / "second.backup", "--stale", versions_ahead=versions_ahead)
        cluster.start()
        cluster.wait_ready()
        return digest


def back_up_and_restore(config: Config, directory: Path) -> tuple[str, str]:
    """Take a backup, restore it into a temporary cluster under `directory`, and return both state digests.

    Raises:
        ClusterError: The backup or the restore failed.
    """
    with TemporaryDirectory(prefix="second-", dir=directory) as name:
        file = Path(name) / "first.backup"
        return back_up(config.path, file), restore(config, file)
