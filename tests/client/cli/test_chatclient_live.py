"""Integration tests for `chatclient` and the chat library client against a real cluster."""

import os
import re
import shlex
import subprocess
from collections.abc import Iterator

import pytest

from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.relaxed_timeouts import program_argv

pytestmark = pytest.mark.integration

CHATCLIENT = shlex.join(program_argv("chatclient"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster.create(tmp_path_factory.mktemp("chat") / "cluster", application="chat") as local_cluster:
        local_cluster.start()
        local_cluster.wait_ready()
        local_cluster.leader()
        yield local_cluster


def run_in_bash(cluster: LocalCluster, line: str) -> subprocess.CompletedProcess[str]:
    base_env = {name: value for name, value in os.environ.items() if not name.startswith("PAXOS_")}
    return subprocess.run(
        ["bash", "-c", f'chatclient() {{ {CHATCLIENT} "$@"; }}\n{line}'],
        capture_output=True, text=True, timeout=60, check=False,
        env=base_env | {"PAXOS_CONFIG": str(cluster.config_path), "PAXOS_NAME": "ann"},
    )  # fmt: skip


def test_one_trailing_newline_is_stripped_from_stdin(cluster: LocalCluster) -> None:
    result = run_in_bash(cluster, "printf 'hi\\n\\n' | chatclient post yard; chatclient history yard")
    assert result.stdout.endswith(" ann: hi\\n\n"), "the other newline is preserved"


@pytest.mark.parametrize(
    ("stdout", "err"),
    [
        pytest.param(">/dev/full", "the output could not be written: No space left on device\n", id="a full disk"),
        pytest.param("> >(exec true)", "", id="broken pipe"),
    ],
)
def test_listen_exits_on_output_error(cluster: LocalCluster, stdout: str, err: str) -> None:
    assert run_in_bash(cluster, "chatclient post hall hello").returncode == 0
    result = run_in_bash(cluster, f"timeout 20 {CHATCLIENT} listen hall --from 0 {stdout}")
    notices = re.compile(r"^\(.*\)\n", re.MULTILINE)  # Printed during leader discovery.
    assert (result.returncode, notices.sub("", result.stderr)) == (5, err)


def test_library_posts_and_subscribes(cluster: LocalCluster) -> None:
    with connect(cluster.config_path, "chat", timeout=60) as chat:
        assert [chat.post("lab", "ann", "one"), chat.post("lab", "ann", "two", idempotency_key="two")] == [0, 1]
        assert chat.post("lab", "ann", "two", idempotency_key="two") == 1
        messages = chat.subscribe("lab", 0)
        assert [next(messages)[1].body, next(messages)[1].body] == ["one", "two"]
        assert chat.post("lab", "ben", "three") == 2
        position, message = next(messages)
        assert (position, message.author, message.body) == (2, "ben", "three")
        assert [position for position, _ in chat.history("lab", 1)] == [1, 2]
        assert "lab" in [room.name for room in chat.rooms()]
