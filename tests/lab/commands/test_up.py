"""`paxoscluster up`, `restart` and `down` when not all is as it should be."""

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
from paxos_twisted_lab.local.cluster import GONE, ClusterError, LocalCluster
from paxos_twisted_lab.local.processes import Process, identify
from tests.cluster_tools import run, start, succeed

WAIT_S = 60.0


@pytest.fixture
def made(tmp_path: Path) -> Iterator[LocalCluster]:
    """A cluster that was never started; whatever runs in the end is killed."""
    cluster = LocalCluster.create(tmp_path / "cluster")
    yield cluster
    run("paxoscluster", "down", "--dir", cluster.directory)


@contextmanager
def running(*words: object, env: dict[str, str] | None = None) -> "Iterator[subprocess.Popen[str]]":
    """paxoscluster, while a test looks at it."""
    process = start("paxoscluster", *words, env=env)
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


# Making it


@pytest.mark.parametrize(
    "error",
    [
        pytest.param(OSError(errno.ENOSPC, "No space left on device"), id="as files say it"),
        pytest.param(sqlite3.OperationalError("database or disk is full"), id="as SQLite says it"),
    ],
)
def test_a_full_disk_is_named_and_nothing_is_left_of_the_attempt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    create = local.create_data_directory

    def fill(path: Path, cluster: str, node: NodeId) -> str:
        if node == 2:
            path.mkdir()
            raise error
        return create(path, cluster, node)

    with monkeypatch.context() as patched:
        patched.setattr(local, "create_data_directory", fill)
        with pytest.raises(ClusterError, match=f"no cluster can be made in {tmp_path}: .*(No space|full)"):
            LocalCluster.create(tmp_path)
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == []
    assert LocalCluster.create(tmp_path).members == (1, 2, 3)


def test_data_that_was_there_before_is_not_touched(tmp_path: Path) -> None:
    (tmp_path / "data" / "1").mkdir(parents=True)
    (tmp_path / "data" / "1" / "notes").write_text("mine")
    with pytest.raises(ClusterError, match="data/1 is not empty"):
        LocalCluster.create(tmp_path)
    assert (tmp_path / "data" / "1" / "notes").read_text() == "mine"


def test_a_configuration_that_was_never_used_becomes_a_cluster(made: LocalCluster) -> None:
    directories = [node.data_dir for node in made.config.nodes]
    for path in directories:
        shutil.rmtree(path)
    made.begin_if_new()
    assert all(path.exists() for path in directories)
    shutil.rmtree(directories[1])
    made.begin_if_new()
    assert not directories[1].exists(), "this one is lost"


# Starting it


@pytest.mark.integration
@pytest.mark.parametrize("why", ["its data is gone", "its port is taken"])
def test_a_healthy_majority_goes_on_without_the_node_that_cannot_start(made: LocalCluster, why: str) -> None:
    made.start()
    made.wait_ready()  # a new cluster would wait for all its nodes
    made.kill_all()
    second = made.config.nodes[1]
    with socket.socket() as foreign:
        if why == "its data is gone":
            shutil.rmtree(second.data_dir)
        else:
            foreign.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            foreign.bind((second.address.host, second.address.port))
            foreign.listen()
        done = run("paxoscluster", "up", "--detach", "--dir", made.directory)
    assert done.returncode == 0, done.stderr
    assert "warning: node 2 has ended:" in done.stderr
    assert re.search("★ node [13] leads", done.stdout)
    assert made.alive() == [1, 3]


@pytest.mark.integration
def test_a_node_whose_threads_end_one_after_the_other_has_failed(
    made: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Once its first thread has ended it counts as gone, but has no exit code before the last one has."""
    program = "import ctypes, os, threading, time\n"
    program += "threading.Thread(target=lambda: (time.sleep(1), os._exit(3))).start()\n"
    program += "ctypes.CDLL(None).pthread_exit(None)"

    def spawn(*_: object, **__: object) -> "tuple[subprocess.Popen[bytes], Process | None]":
        child = subprocess.Popen([sys.executable, "-c", program])
        return child, identify(child.pid)

    monkeypatch.setattr(local, "spawn", spawn)
    made.start(2)
    made.until(lambda: made.state(2) == GONE, 10, "alive")
    (failure,) = made.take_failures()
    assert failure.startswith("node 2 has ended:")
    assert made.take_failures() == []


@pytest.mark.integration
def test_a_node_that_cannot_be_remembered_does_not_run(made: LocalCluster) -> None:
    """Nobody could stop it."""
    (made.directory / "processes.json.new").symlink_to("/dev/full")
    with pytest.raises(OSError, match=r"No space left on device: '.*processes\.json\.new'"):
        made.start()
    assert subprocess.run(["pgrep", "-f", made.config_path], check=False, stdout=subprocess.DEVNULL).returncode == 1
    (made.directory / "processes.json.new").unlink()


@pytest.mark.integration
def test_a_new_cluster_begins_with_a_majority(made: LocalCluster) -> None:
    """All its data directories were made together: no node has to ask whether the others are new."""
    shutil.rmtree(made.config.nodes[1].data_dir)
    made.start()
    made.wait_ready(may_fail=1)
    assert made.alive() == [1, 3]
    made.kill_all()


@pytest.mark.integration
def test_without_a_majority_it_gives_up_and_says_why_of_each(made: LocalCluster) -> None:
    for node in made.config.nodes[1:]:
        shutil.rmtree(node.data_dir)
    done = run("paxoscluster", "up", "--dir", made.directory)
    assert done.returncode == 1
    assert "node 2 has ended:" in done.stderr
    assert "node 3 has ended:" in done.stderr
    assert made.alive() == []


@pytest.mark.integration
def test_dead_nodes_are_started_together(made: LocalCluster) -> None:
    """One alone would wait for a majority, for ever."""
    where = ("--dir", made.directory)
    succeed("paxoscluster", "up", "--detach", *where)
    succeed("paxoscluster", "kill", "all", *where)
    assert run("paxoscluster", "status", *where).returncode == 4
    alone = run("paxoscluster", "restart", 1, *where)
    assert (alone.returncode, alone.stdout) == (0, "node 1 runs again\n")
    assert alone.stderr == "clients are answered again when 2 of the 3 nodes run\n"
    assert succeed("paxoscluster", "restart", *where) == "node 2 runs again\nnode 3 runs again\n"
    succeed("paxoscluster", "status", *where)
    assert "no node is dead" in succeed("paxoscluster", "restart", *where)
    succeed("paxoscluster", "kill", "all", *where)
    assert succeed("paxoscluster", "restart", "all", *where).count("runs again") == 3


# Two of them


@pytest.mark.integration
def test_it_ends_with_its_nodes_and_leaves_those_of_another_one_alone(made: LocalCluster) -> None:
    where = ("--dir", made.directory)
    with running("up", *where) as first:
        assert first.stdout is not None
        assert any("leads" in line for line in first.stdout)
        first.send_signal(signal.SIGSTOP)  # it takes note of nothing until the other one runs
        assert "stopped: nodes 1, 2, 3" in succeed("paxoscluster", "down", *where)
        with running("up", *where) as second:
            assert second.stdout is not None
            assert any("leads" in line for line in second.stdout)
            processes = [made.process(node) for node in made.members]
            first.send_signal(signal.SIGINT)
            first.send_signal(signal.SIGCONT)
            first.communicate(timeout=WAIT_S)
            assert first.returncode == 0  # whatever it would stop, it has waited for
            assert [made.process(node) for node in made.members] == processes
            assert made.alive() == [1, 2, 3]
            assert "stopped: nodes 1, 2, 3" in succeed("paxoscluster", "down", *where)
            assert "another command has taken the nodes down" in second.communicate(timeout=WAIT_S)[0]
            assert second.returncode == 0


# Ctrl-C


@pytest.mark.integration
def test_an_interrupted_demo_leaves_nothing_and_is_no_failure(tmp_path: Path) -> None:
    with running("demo", "-n", 100_000, env={"TMPDIR": str(tmp_path)}) as demo:
        assert demo.stdout is not None
        assert any("each a process with its own disk" in line for line in demo.stdout)
        demo.send_signal(signal.SIGINT)
        out, err = demo.communicate(timeout=WAIT_S)
    assert demo.returncode == 130, out
    assert "interrupted after 0 faults" in err
    assert list(tmp_path.iterdir()) == []
