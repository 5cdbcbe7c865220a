"""End-to-end tests of the chat: the course experiments, subscription failover and the terminal UI."""

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pexpect
import pytest

from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.client_runs import ClientProcess
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.ports import allocate_ports
from tests.cluster_tools import check_output, run
from tests.relaxed_timeouts import RELAXED_CONFIG, program_argv, wait_for_convergence

pytestmark = pytest.mark.integration

EXPERIMENTS = [
    pytest.param("-f 3 --clients 2 -n 6", id="1 normal operation, f = 3"),
    pytest.param("-f 2 --clients 2 -n 8 --kills 2", id="2 and 3 primary crashes f times, f = 2"),
    pytest.param("-n 10 --skip-slots 4,7,8", id="4 skipped slots become no-ops"),
    pytest.param("--clients 2 -n 8 --loss 0.1 --timeout 300ms", id="5 ten percent message loss"),
]


@pytest.mark.parametrize("args", EXPERIMENTS)
def test_course_experiments_pass(args: str) -> None:
    report = json.loads(check_output("paxoscluster", "chat", *args.split(), "--output", "json"))
    (scenario,) = report["scenarios"]
    checks = {check["name"]: check["verdict"] for check in scenario["checks"]}
    assert checks["all requests completed"] == checks["the logs of all replicas agree"] == "ok"
    assert checks.get("skipped slots contain no-ops") == ("ok" if "skip" in args else None)
    pids = report["environment"]["processes"].split(", ")
    assert scenario["leader_changes"] == len(scenario["faults"]) == {"-f 2": 2, "-n 1": 1}.get(args[:4], 0)
    if scenario["faults"]:
        assert scenario["faults"][0]["previous_leader"][0] == len(pids), "server 0 must be the initial leader"


@pytest.mark.parametrize("order", [(2, 3, 1), (3, 1, 2)], ids=str)
def test_servers_start_in_any_order(order: tuple[NodeId, ...], tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "chat", application="chat")
    with cluster:
        for node in order:
            cluster.start(node)
            cluster.wait_until(
                lambda node=node: isinstance(cluster.statuses()[node], NodeStatus), 60, "node is unreachable"
            )
        with ClientProcess("chatclient", ["post", "hall", "hello"], cluster.config_path, tmp_path / "out") as client:
            assert client.wait(40) == 0, client.errors.read_text()
        cluster.wait_ready()


@pytest.fixture
def chat(tmp_path: Path) -> Iterator[LocalCluster]:
    """Start a chat cluster whose leader also listens on a service address."""
    cluster = LocalCluster.create(tmp_path / "chat", application="chat")
    (port,) = allocate_ports(1)
    for node in cluster.members:
        cluster.options[node] = ["--service-address", f"127.0.0.1:{port}"]
    (tmp_path / "service").write_text(f"127.0.0.1:{port}")
    with cluster:
        cluster.start()
        cluster.wait_ready()
        cluster.leader()
        yield cluster


def test_subscriber_misses_no_messages_across_failover(chat: LocalCluster, tmp_path: Path) -> None:
    """Give the subscriber only the service address, which moves to the new leader."""
    sender_args = [
        "talk",
        "--room=hall",
        "--output",
        "json",
        "--count",
        "20",
        "--interval",
        "100ms",
        "--timeout",
        "30s",
    ]
    subscriber_args = ["listen", "--from", "0", "--count", "20", "--output", "json"]
    subscriber_args += ["--endpoints", (tmp_path / "service").read_text()]
    with (
        ClientProcess("chatclient", sender_args, chat.config_path, tmp_path / "talk") as sender,
        ClientProcess("chatclient", subscriber_args, chat.config_path, tmp_path / "listen") as subscriber,
    ):
        assert subscriber.wait_lines(5, 30)
        chat.kill(chat.leader())
        assert sender.wait(40) == 0, sender.errors.read_text()
        assert subscriber.wait(20) == 0, subscriber.errors.read_text()
        sent = [(line["result"]["position"], line["id"]) for line in sender.lines()]
        received = [(line["position"], line["id"]) for line in subscriber.lines()]
    assert received == sent
    assert [position for position, _ in received] == list(range(20))


def test_terminal_ui_shows_incoming_messages_across_failover(chat: LocalCluster) -> None:
    environment = dict(os.environ, TERM="xterm", XDG_STATE_HOME=str(chat.directory), NO_COLOR="1", PAXOS_NAME="ann")

    def spawn_client(*options: str) -> pexpect.spawn:
        python, *args = *program_argv("chatclient"), "-c", str(chat.config_path), *options
        return pexpect.spawn(python, args, env=environment, timeout=60, encoding="utf-8", dimensions=(30, 100))

    ann, bob = spawn_client("-manual"), spawn_client("-uid", "bob")
    try:
        for terminal in (ann, bob):
            terminal.expect("Type a message and press Enter")
            terminal.expect("no messages yet")
        ann.sendline("hello from ann")
        bob.expect("ann: hello from ann")
        ann.expect(r"ann\S*: hello from ann")  # The user's own name is bold.
        chat.kill(chat.leader())
        bob.sendline("hello after failover")
        ann.expect("bob: hello after failover")
        ann.sendline("/who")
        ann.expect("recent authors: ann, bob")
        ann.sendline("/join yard")
        ann.expect("yard")
        ann.sendline("/nonsense")
        ann.expect("unknown command /nonsense")
        for terminal in (ann, bob):
            terminal.sendline("/quit")
            terminal.expect(pexpect.EOF)
            terminal.close()
            assert terminal.exitstatus == 0
    finally:
        for terminal in (ann, bob):
            terminal.close(force=True)


def test_one_shot_commands_print_results(chat: LocalCluster, tmp_path: Path) -> None:
    def run(*arguments: str) -> str:
        with ClientProcess("chatclient", arguments, chat.config_path, tmp_path / "out") as client:
            assert client.wait(30) == 0, client.errors.read_text()
            return client.output.read_text()

    assert run("--name", "ann", "post", "hall", "hello") == "message 0\n"
    assert run("history", "hall").endswith("ann: hello\n")
    assert run("rooms").startswith("hall\t1 messages")
    history = json.loads(run("--output", "json", "history", "hall"))
    assert history["result"]["messages"][0]["body"] == "hello"


def test_skipped_slot_is_reported_and_then_filled(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "chat", application="chat", extra_config=RELAXED_CONFIG) as cluster:
        cluster.options[NodeId(3)] = ["--skip-slots", "1"]
        cluster.start()
        cluster.wait_ready()
        assert cluster.leader() == 3
        arguments = ["talk", "--room", "hall", "--count", "2", "--timeout", "100s"]
        with ClientProcess("chatclient", arguments, cluster.config_path, tmp_path / "talk") as sender:
            cluster.wait_until(lambda: getattr(cluster.statuses()[NodeId(3)], "findings", []), 60, "no gap is reported")
            assert "node 3: skipped slot 1" in run("paxosctl", "-c", cluster.config_path, "status").stdout
            assert "skipped slot 1" in (cluster.directory / "logs" / "node-3.log").read_text()
            cluster.kill(NodeId(3))
            assert sender.wait(100) == 0, sender.errors.read_text()
        listing = run("paxosctl", "-c", cluster.config_path, "log", cluster.leader()).stdout
    assert re.search(r"0 +\d +\w{8}/1 +post hall .*\n +1 +\d +no-op", listing), listing


def test_chat_tests_keep_one_directory_per_experiment(tmp_path: Path) -> None:
    check_output("paxoscluster", "chat-tests", "--only", 2, "-n", 20, "--clients", 1, "--dir", tmp_path)
    assert (tmp_path / "2-the-primary-crashes" / "logs" / "applied-1.jsonl").exists()


def test_every_kill_interrupts_a_short_load() -> None:
    output = check_output("paxoscluster", "chat", "-f", 2, "--kills", 2, "-n", 3, "--clients", 1)
    assert len(re.findall(r"Injected kill-leader.*outage: \d+ ms", output)) == 2, output


def test_every_request_posts_a_message(tmp_path: Path) -> None:
    check_output("paxoscluster", "chat", "-client_n", 2, "-n", 20, "--dir", tmp_path)
    lines = (tmp_path / "logs" / "applied-1.jsonl").read_text().splitlines()
    assert len({json.dumps(json.loads(line)["op"]) for line in lines if "message " in line}) == 40, lines


def spawn_chat(cluster: LocalCluster, *options: str) -> pexpect.spawn:
    """Start an interactive client, and wait until it shows the room."""
    environment = dict(os.environ, TERM="xterm", XDG_STATE_HOME=str(cluster.directory), NO_COLOR="1")
    python, *args = *program_argv("chatclient"), "-c", str(cluster.config_path), *options
    terminal = pexpect.spawn(python, args, env=environment, timeout=120, encoding="utf-8", dimensions=(30, 100))
    terminal.expect("chat>")
    return terminal


def read_numbered_lines(cluster: LocalCluster) -> list[int]:
    history = check_output("chatclient", "-c", cluster.config_path, "history", "hall", 100)
    return [int(number) for number in re.findall(r"line-(\d+)", history)]


def test_typed_lines_keep_their_order_under_loss(chat: LocalCluster) -> None:
    # Each loss in a row doubles the read timeout, up to half of `--timeout`. A long one would make an unlucky run slow.
    with spawn_chat(chat, "--loss", "0.2", "--read-timeout", "300ms", "--timeout", "2s") as terminal:
        terminal.send("".join(f"line-{number}\r" for number in range(25)))
        chat.wait_until(lambda: 24 in read_numbered_lines(chat), 120, "the last line was not posted")
    assert read_numbered_lines(chat) == list(range(25))


def test_quitting_sends_the_remaining_lines(chat: LocalCluster) -> None:
    with spawn_chat(chat) as terminal:
        chat.pause(*chat.members)
        terminal.send("".join(f"line-{number}\r" for number in range(25)) + "/quit\r")
        terminal.expect("sending the remaining messages")
        chat.resume(*chat.members)
        terminal.expect(": line-24")
        terminal.expect(pexpect.EOF)
    assert terminal.exitstatus == 0
    assert read_numbered_lines(chat) == list(range(25))


def test_typed_lines_outlast_an_outage_that_exceeds_the_timeout(chat: LocalCluster) -> None:
    with spawn_chat(chat, "--timeout", "1s") as terminal:
        chat.pause(*chat.members)
        terminal.send("line-0\rline-1\r")
        terminal.expect("still sending 'line-0'")
        chat.resume(*chat.members)
        terminal.expect(": line-1")
    assert read_numbered_lines(chat) == [0, 1]


def test_quitting_during_an_outage_fails_and_lists_the_unsent_lines(chat: LocalCluster) -> None:
    with spawn_chat(chat, "--timeout", "1s") as terminal:
        chat.kill(*chat.members)
        terminal.send("line-0\rline-1\r/quit\r")
        terminal.expect("line-1: not sent")
        terminal.expect(pexpect.EOF)
    assert terminal.exitstatus == 4


def test_piped_input_stops_at_a_line_without_an_outcome(tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "chat", application="chat")
    with ClientProcess("chatclient", ["--timeout", "200ms", "--json"], cluster.config_path, tmp_path / "out") as client:
        client.send_line("first\nsecond\n/quit")
        assert client.wait(60) == 4
    assert [line["op"]["body"] for line in client.lines()] == ["first"]


def test_lab_servers_print_the_same_decisions(tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "chat", application="chat", profile="lab", extra_config=RELAXED_CONFIG)
    cluster.options[NodeId(3)] = ["--skip-slots", "1"]

    def read_decisions(node: int) -> list[str]:
        return re.findall(r"decided slot (.*)", cluster.log_path(NodeId(node)).read_text())

    with cluster:
        cluster.start()
        cluster.wait_ready()
        cluster.wait_until(lambda: cluster.leader() == 3, 60, "node 3 does not lead")
        arguments = ["talk", "--name", "ann", "--count", "30", "--timeout", "100s"]
        with ClientProcess("chatclient", arguments, cluster.config_path, tmp_path / "talk") as sender:
            cluster.wait_until(lambda: getattr(cluster.statuses()[NodeId(3)], "findings", []), 60, "no gap is reported")
            cluster.kill(NodeId(3))
            assert sender.wait(100) == 0, sender.errors.read_text()
        last_message = sender.text_lines()[-1].partition("ms: ")[2]
        cluster.wait_until(
            lambda: read_decisions(1) == read_decisions(2) and last_message in read_decisions(1)[-1], 60, "logs differ"
        )
    assert read_decisions(1)[0].startswith("0: ann in hall: ")
    assert read_decisions(1)[1] == "1: no-op"
    assert len(read_decisions(1)) > 30, "the rate limit of the log must not apply"


def test_applied_logs_stay_comparable_across_a_restart_and_a_snapshot(tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "chat", application="chat", extra_config=RELAXED_CONFIG)
    files = {node: tmp_path / f"applied-{node}" for node in cluster.members}
    cluster.options = {node: ["--applied-log", str(file)] for node, file in files.items()}

    def list_slots(node: int) -> list[int]:
        lines = [json.loads(line) for line in files[NodeId(node)].read_bytes().split(b"\n")[:-1]]
        return [slot for line in lines for slot in range(line["slot"], line.get("skipped_through", line["slot"]) + 1)]

    def wait_until_comparable() -> None:
        cluster.wait_ready()
        wait_for_convergence(cluster)
        slots = list(range(cluster.apis[NodeId(2)].status().applied + 1))
        cluster.wait_until(lambda: list_slots(1) == list_slots(2) == slots, 30, "the files cover different slots")

    with cluster:
        cluster.start()
        check_output("chatclient", "-c", cluster.config_path, "talk", "--count", 3)
        wait_until_comparable()
        cluster.kill(NodeId(1))
        cluster.start(NodeId(1))
        check_output("chatclient", "-c", cluster.config_path, "talk", "--count", 1)
        wait_until_comparable()
        assert files[NodeId(1)].read_text() == files[NodeId(2)].read_text()

        cluster.kill(NodeId(1))
        maintenance.wipe_data(cluster, NodeId(1))
        files[NodeId(1)].unlink()
        cluster.start(NodeId(1))
        maintenance.add_members(cluster)
        wait_until_comparable()
        assert '"reason":"snapshot"' in files[NodeId(1)].read_text()
