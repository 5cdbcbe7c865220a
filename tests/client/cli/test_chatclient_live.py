"""`chatclient` as a process against a real node: what comes from a pipe, and listening without anybody who reads."""

import os
import re
import shlex
import subprocess
from collections.abc import Iterator

import pytest

from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.relaxed_timeouts import program

pytestmark = pytest.mark.integration

CHATCLIENT = shlex.join(program("chatclient"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster.create(tmp_path_factory.mktemp("chat") / "cluster", application="chat") as made:
        made.start()
        made.wait_ready()
        made.leader()
        yield made


def in_bash(cluster: LocalCluster, line: str) -> "subprocess.CompletedProcess[str]":
    kept = {name: value for name, value in os.environ.items() if not name.startswith("PAXOS_")}
    return subprocess.run(
        ["bash", "-c", f'chatclient() {{ {CHATCLIENT} "$@"; }}\n{line}'],
        capture_output=True, text=True, timeout=60, check=False,
        env=kept | {"PAXOS_CONFIG": str(cluster.config_path), "PAXOS_NAME": "ann"},
    )  # fmt: skip


def test_the_last_newline_of_a_pipe_is_no_part_of_the_message(cluster: LocalCluster) -> None:
    done = in_bash(cluster, "printf 'hi\\n\\n' | chatclient post yard; chatclient history yard")
    assert done.stdout.endswith(" ann: hi\\n\n"), "one of two is left"


@pytest.mark.parametrize(
    ("stdout", "err"),
    [
        pytest.param(">/dev/full", "the output could not be written: No space left on device\n", id="a full disk"),
        pytest.param("> >(exec true)", "", id="a reader that has enough"),
    ],
)
def test_listening_ends_when_it_cannot_be_written(cluster: LocalCluster, stdout: str, err: str) -> None:
    assert in_bash(cluster, "chatclient post hall hello").returncode == 0
    done = in_bash(cluster, f"timeout 20 {CHATCLIENT} listen hall --from 0 {stdout}")
    moves = re.compile(r"^\(.*\)\n", re.MULTILINE)  # on the way to the leader
    assert (done.returncode, moves.sub("", done.stderr)) == (5, err)


def test_a_program_posts_and_follows(cluster: LocalCluster) -> None:
    with connect(cluster.config_path, "chat", timeout_s=60) as chat:
        assert [chat.post("lab", "ann", "one"), chat.once("two").post("lab", "ann", "two")] == [0, 1]
        assert chat.once("two").post("lab", "ann", "two") == 1
        heard = chat.follow("lab", 0)
        assert [next(heard)[1].body, next(heard)[1].body] == ["one", "two"]
        assert chat.post("lab", "ben", "three") == 2
        position, message = next(heard)
        assert (position, message.author, message.body) == (2, "ben", "three")
        assert [position for position, _ in chat.history("lab", 1)] == [1, 2]
        assert "lab" in [line.name for line in chat.rooms()]
