"""What operators do to a cluster in the course of its life, on this machine: replace nodes, upgrade, restore."""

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
"""On an idle machine."""


def paxosctl(config: Path, *words: object, ahead: int = 0) -> str:
    """Run a command to its end, as a program that is so many versions `ahead`, and return what it printed.

    Raises:
        ClusterError: it failed.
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
    """Let the cluster go on without some nodes.

    Raises:
        ClusterError: it does not.
    """
    wanted = yaml.safe_load(cluster.config_path.read_text(encoding="utf-8"))
    wanted["nodes"] = [one for one in wanted["nodes"] if one["id"] not in nodes]
    path = cluster.directory / "without.yml"
    path.write_text(yaml.safe_dump(wanted), encoding="utf-8")
    _members(path, "set")


def leave(cluster: LocalCluster, nodes: Collection[NodeId]) -> None:
    """The same, and stop them."""
    remove(cluster, nodes)
    cluster.stop(*nodes)


def empty(cluster: LocalCluster, node: NodeId) -> None:
    """Give a stopped node a new disk."""
    path = cluster.config.node(node).data_dir
    shutil.rmtree(path)
    create(path, cluster.config.shared.cluster, node)


def wait_answering(cluster: LocalCluster, *nodes: NodeId) -> dict[int, str]:
    """Wait until nodes (all, if none is named) answer, be they members or not. Returns their data directories' names.

    Raises:
        ClusterError: they do not, or one has ended.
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
    """Let all nodes be members, once they answer.

    Raises:
        ClusterError: they do not, or the cluster refuses them.
    """
    identities = wait_answering(cluster)
    told = _members(cluster.config_path, "set")
    if missed := [node for node, identity in identities.items() if identity not in told]:
        raise ClusterError(f"node {missed[0]} was not let in")  # one that is away just then stays what it was


def upgrade(cluster: LocalCluster) -> None:
    """Begin with what is new in the version that all nodes run.

    Raises:
        ClusterError: the cluster does not.
    """
    _members(cluster.config_path, "upgrade")


def wait_upgraded(cluster: LocalCluster) -> None:
    """Wait until all nodes use the newest format that they know.

    Raises:
        ClusterError: they do not.
    """

    def is_done() -> bool:
        return all(
            isinstance(one, NodeStatus) and one.format == one.newest_format for one in cluster.statuses().values()
        )

    cluster.until(is_done, PATIENCE_S, "a node still uses the old format")


def _members(config: Path, action: str) -> str:
    return paxosctl(config, "--output=json", "members", action, f"--wait={PATIENCE_S / 2 * crowd():.0f}s")


def back_up(config: Path, file: Path, *words: str, ahead: int = 0) -> str:
    """Take a backup now, and return its digest.

    Raises:
        ClusterError: there is none.
    """
    told = msgspec.json.decode(paxosctl(config, "--output", "json", "backup", file, *words, ahead=ahead))
    return str(told["digest"])


def restore(config: Config, file: Path, ahead: int = 0) -> str:
    """The digest of the state of a second cluster that is made of a backup, in its folder, by programs that are so many
    versions `ahead`.

    Raises:
        ClusterError: it cannot be made.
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
    """The digest of a backup that is taken now, and that of a second cluster that is made of it, in `directory`.

    Raises:
        ClusterError: one of them cannot be made.
    """
    with TemporaryDirectory(prefix="second-", dir=directory) as name:
        file = Path(name) / "first.backup"
        return back_up(config.path, file), restore(config, file)
