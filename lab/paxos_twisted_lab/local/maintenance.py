"""Maintenance operations on a local cluster: membership changes, upgrades, backups and restores."""

import shutil
import subprocess
import sys
from collections.abc import Collection
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
import yaml

from paxos_twisted.admin.admin_client import TIMEOUT_S, NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.storage.directory import create
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.local.cluster import GONE, LocalCluster
from paxos_twisted_lab.local.load_factor import crowd

PATIENCE_S = 120.0
"""Timeout for maintenance operations on an idle host."""


def paxosctl(config: Path, *words: object, ahead: int = 0) -> str:
    """Run `paxosctl`, optionally emulating a future version, and return its stdout.

    Raises:
        ClusterError: The command failed or timed out.
    """
    version = f"from paxos_twisted_lab.next_version import pretend; pretend({ahead}); " if ahead else ""
    program = [sys.executable, "-c", f"{version}from paxos_twisted.cli.main import main; main()"]
    program += [f"--config={config}", f"--timeout={TIMEOUT_S * crowd():.0f}s"]
    patience_s = PATIENCE_S * crowd()
    try:
        done = subprocess.run(
            [*program, *map(str, words)], capture_output=True, text=True, timeout=patience_s, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise ClusterError(f"paxosctl {words[0]} has not ended after {patience_s:g} s") from error
    if done.returncode:
        raise ClusterError(f"paxosctl {words[0]}: {done.stderr.strip()}")
    return done.stdout


def remove(cluster: LocalCluster, nodes: Collection[NodeId]) -> None:
    """Remove nodes from the membership.

    Raises:
        ClusterError: The membership change failed.
    """
    wanted = yaml.safe_load(cluster.config_path.read_text(encoding="utf-8"))
    wanted["nodes"] = [one for one in wanted["nodes"] if one["id"] not in nodes]
    path = cluster.directory / "without.yml"
    path.write_text(yaml.safe_dump(wanted), encoding="utf-8")
    _members(path, "set")


def leave(cluster: LocalCluster, nodes: Collection[NodeId]) -> None:
    """Remove nodes from the membership and stop them."""
    remove(cluster, nodes)
    cluster.stop(*nodes)


def empty(cluster: LocalCluster, node: NodeId) -> None:
    """Replace a stopped node's data directory with an empty one."""
    path = cluster.config.node(node).data_dir
    shutil.rmtree(path)
    create(path, cluster.config.shared.cluster, node)


def wait_answering(cluster: LocalCluster, *nodes: NodeId) -> dict[int, str]:
    """Wait until the given nodes (all by default) respond, whether or not they are members.

    Returns:
        The storage ID of each node that responded.

    Raises:
        ClusterError: A node exited or did not respond in time.
    """
    heard: dict[int, str] = {}

    def is_there() -> bool:
        seen = [one for one in cluster.statuses().values() if isinstance(one, NodeStatus) and not one.is_starting]
        heard.update({one.node: one.identity for one in seen})
        silent = [node for node in nodes or cluster.members if node not in heard]
        for node in silent:
            if cluster.state(node) == GONE:
                raise ClusterError(f"node {node} has ended:\n{cluster.log_end(node)}")
        return not silent

    cluster.until(is_there, PATIENCE_S, "a node does not answer")
    return heard


def join(cluster: LocalCluster) -> None:
    """Wait until all configured nodes respond, and make them members.

    Raises:
        ClusterError: A node did not respond or was not added.
    """
    identities = wait_answering(cluster)
    told = _members(cluster.config_path, "set")
    if missed := [node for node, identity in identities.items() if identity not in told]:
        # A node that is unreachable during the change keeps its old membership entry.
        raise ClusterError(f"node {missed[0]} was not let in")


def upgrade(cluster: LocalCluster) -> None:
    """Finalize an upgrade, which enables the newest format that all nodes support.

    Raises:
        ClusterError: The command failed.
    """
    _members(cluster.config_path, "upgrade")


def wait_upgraded(cluster: LocalCluster) -> None:
    """Wait until every node uses the newest format that it supports.

    Raises:
        ClusterError: The timeout expired.
    """

    def is_done() -> bool:
        return all(
            isinstance(one, NodeStatus) and one.format == one.newest_format for one in cluster.statuses().values()
        )

    cluster.until(is_done, PATIENCE_S, "a node still uses the old format")


def _members(config: Path, action: str) -> str:
    return paxosctl(config, "--output=json", "members", action, f"--wait={PATIENCE_S / 2 * crowd():.0f}s")


def back_up(config: Path, file: Path, *words: str, ahead: int = 0) -> str:
    """Take a backup and return its state digest.

    Raises:
        ClusterError: The backup failed.
    """
    told = msgspec.json.decode(paxosctl(config, "--output", "json", "backup", file, *words, ahead=ahead))
    return str(told["digest"])


def restore(config: Config, file: Path, ahead: int = 0) -> str:
    """Restore a backup into a temporary cluster next to `file`, and return that cluster's state digest.

    Raises:
        ClusterError: The restore failed, or the cluster did not start.
    """
    shared, folder = config.shared, file.parent / "cluster"
    with LocalCluster.create(folder, engine=shared.engine, application=shared.application, name="second") as second:
        shutil.rmtree(folder / "data")
        paxosctl(second.config_path, "restore", file, "all", ahead=ahead)
        second.ahead = dict.fromkeys(second.members, ahead)
        # Start only one node, so that the state cannot change. With a quorum, auctions would close.
        second.start(second.members[0])
        wait_answering(second, second.members[0])
        digest = back_up(second.config_path, folder / "second.backup", "--stale", ahead=ahead)
        second.start()
        second.wait_ready()
        return digest


def restored(config: Config, directory: Path) -> tuple[str, str]:
    """Take a backup, restore it into a temporary cluster under `directory`, and return both state digests.

    Raises:
        ClusterError: The backup or the restore failed.
    """
    with TemporaryDirectory(prefix="second-", dir=directory) as name:
        file = Path(name) / "first.backup"
        return back_up(config.path, file), restore(config, file)
