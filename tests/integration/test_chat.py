"""The chat on real processes: the experiments of the text, the feed over a failover, the screen."""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pexpect
import pytest

from paxos_twisted.admin.admin_client import NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.client_runs import ClientRun
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.ports import free_ports
from tests.cluster_tools import succeed
from tests.relaxed_timeouts import program

pytestmark = pytest.mark.integration

PLANS = [
    pytest.param("-f 3 --clients 2 -n 6", id="1 normal operation, f = 3"),
    pytest.param("-f 2 --clients 2 -n 8 --kills 2", id="2 and 3 the primary dies f times, f = 2"),
    pytest.param("-n 10 --skip-slots 4,7,8", id="4 skipped slots become no-ops"),
    pytest.param("--clients 2 -n 8 --loss 0.1 --timeout 300ms", id="5 a tenth of all is lost"),
]


@pytest.mark.parametrize("words", PLANS)
def test_experiments_of_the_text(words: str) -> None:
    run = json.loads(succeed("paxoscluster", "chat", *words.split(), "--output", "json"))
    (scene,) = run["scenarios"]
    checks = {check["name"]: check["verdict"] for check in scene["checks"]}
    assert checks["every request was answered"] == checks["the logs of all replicas agree"] == "ok"
    assert checks.get("skipped slots hold no-ops") == ("ok" if "skip" in words else None)
    pids = run["facts"]["processes"].split(", ")
    assert scene["leader_changes"] == len(scene["strikes"]) == {"-f 2": 2, "-n 1": 1}.get(words[:4], 0)
    if scene["strikes"]:
        assert scene["strikes"][0]["led"][0] == len(pids), "the first server leads at first"


@pytest.mark.parametrize("order", [(2, 3, 1), (3, 1, 2)], ids=str)
def test_servers_start_in_any_order(order: tuple[NodeId, ...], tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "chat", application="chat")
    with cluster:
        for node in order:
            cluster.start(node)
            cluster.until(lambda node=node: isinstance(cluster.statuses()[node], NodeStatus), 60, "it does not answer")
        with ClientRun("chatclient", ["post", "hall", "hello"], cluster.config_path, tmp_path / "out") as client:
            assert client.wait(40) == 0, client.errors.read_text()
        cluster.wait_ready()


@pytest.fixture
def chat(tmp_path: Path) -> Iterator[LocalCluster]:
    """A chat whose leader listens at a service address, too."""
    cluster = LocalCluster.create(tmp_path / "chat", application="chat")
    (port,) = free_ports(1)
    for node in cluster.members:
        cluster.options[node] = ["--service", f"127.0.0.1:{port}"]
    (tmp_path / "service").write_text(f"127.0.0.1:{port}")
    with cluster:
        cluster.start()
        cluster.wait_ready()
        cluster.leader()
        yield cluster


def test_a_listener_misses_nothing_when_the_leader_dies(chat: LocalCluster, tmp_path: Path) -> None:
    """The talker knows all nodes, the listener only the service address: whoever leads answers there."""
    talk = ["talk", "--output", "json", "--count", "20", "--every", "100ms", "--timeout", "30s"]
    listen = ["listen", "--from", "0", "--count", "20", "--output", "json"]
    listen += ["--nodes", (tmp_path / "service").read_text()]
    with (
        ClientRun("chatclient", talk, chat.config_path, tmp_path / "talk") as talker,
        ClientRun("chatclient", listen, chat.config_path, tmp_path / "hear") as hearer,
    ):
        assert hearer.wait_lines(5, 30)
        chat.kill(chat.leader())
        assert talker.wait(40) == 0, talker.errors.read_text()
        assert hearer.wait(20) == 0, hearer.errors.read_text()
        said = [(line["result"]["position"], line["id"]) for line in talker.lines()]
        heard = [(line["position"], line["id"]) for line in hearer.lines()]
    assert heard == said
    assert [position for position, _ in heard] == list(range(20))


def test_the_screen_shows_what_others_say_while_one_types(chat: LocalCluster) -> None:
    environment = dict(os.environ, TERM="xterm", XDG_STATE_HOME=str(chat.directory), NO_COLOR="1", PAXOS_NAME="ann")

    def screen(*options: str) -> pexpect.spawn:
        python, *words = *program("chatclient"), "-c", str(chat.config_path), *options
        return pexpect.spawn(python, words, env=environment, timeout=60, encoding="utf-8", dimensions=(30, 100))

    ann, bob = screen("-manual"), screen("-uid", "bob")
    try:
        for one in (ann, bob):
            one.expect("Type, and press Enter")
            one.expect("nobody has said anything here yet")
        ann.sendline("is anybody here")
        bob.expect("ann: is anybody here")
        ann.expect(r"ann\S*: is anybody here")  # one's own name is bold
        chat.kill(chat.leader())
        bob.sendline("I am, and a node is not")
        ann.expect("bob: I am, and a node is not")
        ann.sendline("/who")
        ann.expect("lately here: ann, bob")
        ann.sendline("/join yard")
        ann.expect("yard")
        ann.sendline("/nonsense")
        ann.expect("there is no command /nonsense")
        for one in (ann, bob):
            one.sendline("/quit")
            one.expect(pexpect.EOF)
            one.close()
            assert one.exitstatus == 0
    finally:
        for one in (ann, bob):
            one.close(force=True)


def test_single_commands_print_what_was_said(chat: LocalCluster, tmp_path: Path) -> None:
    def run(*arguments: str) -> str:
        with ClientRun("chatclient", arguments, chat.config_path, tmp_path / "out") as client:
            assert client.wait(30) == 0, client.errors.read_text()
            return client.output.read_text()

    assert run("--name", "ann", "post", "hall", "hello") == "message 0\n"
    assert run("history", "hall").endswith("ann: hello\n")
    assert run("rooms").startswith("hall\t1 messages")
    told = json.loads(run("--output", "json", "history", "hall"))
    assert told["result"]["messages"][0]["body"] == "hello"
