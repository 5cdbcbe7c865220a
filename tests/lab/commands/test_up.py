"""Tests for error handling in `paxoscluster up`, `restart` and `down`."""

import errno
import re
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local import cluster as local
from paxos_twisted_lab.local.cluster import EXITED, ClusterError, LocalCluster
from paxos_twisted_lab.local.processes import Process, identify
from tests.cluster_tools import check_output, run, start

WAIT_S = 60.0


@pytest.fixture
def local_cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Yield a cluster that has not been started, and stop its nodes afterward."""
    cluster = LocalCluster.create(tmp_path / "cluster")
    yield cluster
    run("paxoscluster", "down", "--dir", cluster.directory)


@contextmanager
def run_in_background(*args: object, env: dict[str, str] | None = None) -> Iterator[subprocess.Popen[str]]:
    """Run `paxoscluster` in the background for the duration of the block."""
    process = start("paxoscluster", *args, env=env)
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


# Cluster creation


@pytest.mark.parametrize(
    "error",
    [
        pytest.param(OSError(errno.ENOSPC, "No space left on device"), id="OS error"),
        pytest.param(sqlite3.OperationalError("database or disk is full"), id="SQLite error"),
    ],
)
def test_create_on_full_disk_fails_and_cleans_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    create = local.create_data_directory

    def create_or_fail(path: Path, cluster: str, node: NodeId) -> str:
        if node == 2:
            path.mkdir()
            raise error
        return create(path, cluster, node)

    with monkeypatch.context() as patched:
        patched.setattr(local, "create_data_directory", create_or_fail)
        with pytest.raises(ClusterError, match=f"cannot create a cluster in {tmp_path}: .*(No space|full)"):
            LocalCluster.create(tmp_path)
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == []
    assert LocalCluster.create(tmp_path).members == (1, 2, 3)


def test_create_preserves_existing_data(tmp_path: Path) -> None:
    (tmp_path / "data" / "1").mkdir(parents=True)
    (tmp_path / "data" / "1" / "notes").write_text("mine")
    with pytest.raises(ClusterError, match="data/1 is not empty"):
        LocalCluster.create(tmp_path)
    assert (tmp_path / "data" / "1" / "notes").read_text() == "mine"


@pytest.mark.stage("checks")
def test_data_directories_are_initialized_only_for_unused_config(local_cluster: LocalCluster) -> None:
    directories = [node.data_dir for node in local_cluster.config.nodes]
    for path in directories:
        shutil.rmtree(path)
    local_cluster.initialize_if_new()
    assert all(path.exists() for path in directories)
    shutil.rmtree(directories[1])
    local_cluster.initialize_if_new()
    assert not directories[1].exists(), "a lost data directory must not be recreated"


# Startup


@pytest.mark.integration
@pytest.mark.stage("examples")
@pytest.mark.parametrize("failure", ["data missing", "port in use"])
def test_up_succeeds_when_minority_fails_to_start(local_cluster: LocalCluster, failure: str) -> None:
    local_cluster.start()
    local_cluster.wait_ready()  # Bootstrap the cluster with all nodes first.
    local_cluster.kill_all()
    second = local_cluster.config.nodes[1]
    with socket.socket() as blocker:
        if failure == "data missing":
            shutil.rmtree(second.data_dir)
        else:
            blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            blocker.bind((second.address.host, second.address.port))
            blocker.listen()
        result = run("paxoscluster", "up", "--detach", "--dir", local_cluster.directory)
    assert result.returncode == 0, result.stderr
    assert "warning: node 2 exited:" in result.stderr
    assert re.search("★ leader: node [13]", result.stdout)
    assert local_cluster.alive() == [1, 3]


@pytest.mark.integration
@pytest.mark.stage("examples")
def test_failure_is_reported_when_main_thread_exits_first(
    local_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The process is a zombie once its main thread exits, but has no exit code until its last thread does."""
    program = "import ctypes, os, threading, time\n"
    program += "threading.Thread(target=lambda: (time.sleep(1), os._exit(3))).start()\n"
    program += "ctypes.CDLL(None).pthread_exit(None)"

    def spawn(*_: object, **__: object) -> tuple[subprocess.Popen[bytes], Process | None]:
        child = subprocess.Popen([sys.executable, "-c", program])
        return child, identify(child.pid)

    monkeypatch.setattr(local, "spawn", spawn)
    local_cluster.start(2)
    local_cluster.wait_until(lambda: local_cluster.state(2) == EXITED, 10, "alive")
    (failure,) = local_cluster.take_failures()
    assert failure.startswith("node 2 exited:")
    assert local_cluster.take_failures() == []


@pytest.mark.integration
@pytest.mark.stage("examples")
def test_nodes_are_killed_if_state_file_cannot_be_written(local_cluster: LocalCluster) -> None:
    (local_cluster.directory / "processes.json.new").symlink_to("/dev/full")
    with pytest.raises(OSError, match=r"No space left on device: '.*processes\.json\.new'"):
        local_cluster.start()
    assert (
        subprocess.run(["pgrep", "-f", local_cluster.config_path], check=False, stdout=subprocess.DEVNULL).returncode
        == 1
    )
    (local_cluster.directory / "processes.json.new").unlink()


@pytest.mark.integration
@pytest.mark.stage("examples")
def test_new_cluster_bootstraps_with_quorum(local_cluster: LocalCluster) -> None:
    """The data directories are initialized together, so bootstrapping does not need every node."""
    shutil.rmtree(local_cluster.config.nodes[1].data_dir)
    local_cluster.start()
    local_cluster.wait_ready(max_failures=1)
    assert local_cluster.alive() == [1, 3]
    local_cluster.kill_all()


@pytest.mark.integration
@pytest.mark.stage("examples")
def test_up_without_quorum_reports_each_failed_node(local_cluster: LocalCluster) -> None:
    for node in local_cluster.config.nodes[1:]:
        shutil.rmtree(node.data_dir)
    result = run("paxoscluster", "up", "--dir", local_cluster.directory)
    assert result.returncode == 1
    assert "node 2 exited:" in result.stderr
    assert "node 3 exited:" in result.stderr
    assert local_cluster.alive() == []


@pytest.mark.integration
@pytest.mark.stage("examples")
def test_restart_starts_all_stopped_nodes_together(local_cluster: LocalCluster) -> None:
    """Starting the nodes one at a time would block, because a single node has no quorum."""
    dir_args = ("--dir", local_cluster.directory)
    check_output("paxoscluster", "up", "--detach", *dir_args)
    check_output("paxoscluster", "kill", "all", *dir_args)
    assert run("paxoscluster", "status", *dir_args).returncode == 4
    result = run("paxoscluster", "restart", 1, *dir_args)
    assert (result.returncode, result.stdout) == (0, "node 1 restarted\n")
    assert result.stderr == "the cluster is unavailable until 2 of the 3 nodes are running\n"
    assert check_output("paxoscluster", "restart", *dir_args) == "node 2 restarted\nnode 3 restarted\n"
    check_output("paxoscluster", "status", *dir_args)
    assert "no node is down" in check_output("paxoscluster", "restart", *dir_args)
    check_output("paxoscluster", "kill", "all", *dir_args)
    assert check_output("paxoscluster", "restart", "all", *dir_args).count("restarted") == 3


@pytest.mark.integration
@pytest.mark.stage("examples")
def test_up_creates_a_ca_only_together_with_the_data(local_cluster: LocalCluster) -> None:
    up = "paxoscluster", "up", "--detach", "--dir", local_cluster.directory
    shutil.rmtree(local_cluster.config.cert_dir)
    result = run(*up)
    assert (result.returncode, local_cluster.config.cert_dir.exists()) == (1, False)
    assert "--new-ca" in result.stderr
    result = run(*up, "--fresh")
    assert result.returncode == 0
    assert all(f"deleted {node.data_dir}\n" in result.stderr for node in local_cluster.config.nodes)


@pytest.mark.integration
@pytest.mark.stage("examples")
def test_restart_without_a_quorum_notices_a_node_that_exits(local_cluster: LocalCluster) -> None:
    shutil.rmtree(local_cluster.config.nodes[0].data_dir)
    result = run("paxoscluster", "restart", 1, "--dir", local_cluster.directory)
    assert (result.returncode, result.stdout) == (1, "")
    assert "node 1 exited:" in result.stderr


# Concurrent supervisors


@pytest.mark.integration
@pytest.mark.stage("examples")
def test_supervisor_exits_after_down_and_stops_only_its_own_nodes(local_cluster: LocalCluster) -> None:
    dir_args = ("--dir", local_cluster.directory)
    with run_in_background("up", *dir_args) as first:
        assert first.stdout is not None
        assert any("leader: node" in line for line in first.stdout)
        first.send_signal(signal.SIGSTOP)  # Suspend the first supervisor until the second is running.
        assert "stopped: nodes 1, 2, 3" in check_output("paxoscluster", "down", *dir_args)
        with run_in_background("up", *dir_args) as second:
            assert second.stdout is not None
            assert any("leader: node" in line for line in second.stdout)
            processes = [local_cluster.process(node) for node in local_cluster.members]
            first.send_signal(signal.SIGINT)
            first.send_signal(signal.SIGCONT)
            first.communicate(timeout=WAIT_S)
            assert first.returncode == 0  # It has exited, so any nodes that it stopped are already down.
            assert [local_cluster.process(node) for node in local_cluster.members] == processes
            assert local_cluster.alive() == [1, 2, 3]
            assert "stopped: nodes 1, 2, 3" in check_output("paxoscluster", "down", *dir_args)
            assert "the cluster was stopped by another command" in second.communicate(timeout=WAIT_S)[0]
            assert second.returncode == 0


# Interruption


@pytest.mark.integration
@pytest.mark.stage("examples")
def test_interrupted_demo_cleans_up_and_exits_130(tmp_path: Path) -> None:
    with run_in_background("demo", "-n", 100_000, env={"TMPDIR": str(tmp_path)}) as demo:
        assert demo.stdout is not None
        assert any("each a process with its own disk" in line for line in demo.stdout)
        demo.send_signal(signal.SIGINT)
        out, err = demo.communicate(timeout=WAIT_S)
    assert demo.returncode == 130, out
    assert "interrupted after 0 faults" in err
    assert list(tmp_path.iterdir()) == []
