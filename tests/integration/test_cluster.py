"""One real cluster: its processes, paxosctl against it, and what people see when nodes die. In this order."""

import io
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from signal import SIGKILL
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import msgspec
import pytest
from rich.console import Console

from paxos_twisted.admin.admin_client import NodeStatus, NodeUnreachable, who_leads
from paxos_twisted.cli.watch import Screen, Stories
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import FROZEN, GONE, RUNNING, ClusterError, LocalCluster
from paxos_twisted_lab.local.processes import identify
from paxos_twisted_lab.local.state_file import remembering
from tests.cluster_tools import run, start, succeed
from tests.lab.webui.browser import Browser
from tests.relaxed_timeouts import STEADY, at_rest

pytestmark = pytest.mark.integration

WAIT_S = 60.0
THREE = [NodeId(1), NodeId(2), NodeId(3)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Three nodes for all tests of this module. Each leaves them running."""
    with LocalCluster.create(tmp_path_factory.mktemp("live") / "cluster", name="live", more=STEADY) as made:
        made.start()
        made.wait_ready(timeout_s=WAIT_S)
        at_rest(made)
        yield made


@pytest.fixture
def healed(cluster: LocalCluster) -> Iterator[LocalCluster]:
    """The cluster for a test that breaks it."""
    yield cluster
    cluster.thaw(*cluster.members)
    cluster.start()
    cluster.wait_ready(timeout_s=WAIT_S)
    at_rest(cluster)


def ctl(cluster: LocalCluster, *words: object) -> str:
    """paxosctl, with success."""
    return succeed("paxosctl", "--config", cluster.config_path, *words)


def local(cluster: LocalCluster, *words: object) -> str:
    """paxoscluster, with success."""
    return succeed("paxoscluster", *words, "--dir", cluster.directory)


def test_a_new_cluster_has_everything_in_its_directory(cluster: LocalCluster) -> None:
    assert cluster.members == (1, 2, 3)
    assert cluster.alive() == THREE
    for node in cluster.members:
        process = cluster.process(node)
        assert process is not None
        assert cluster.log(node).stat().st_size
        status = cluster.apis[node].status()
        assert (status.pid, status.node, status.cluster) == (process.pid, node, "live")
    with pytest.raises(ClusterError, match="already"):
        LocalCluster.create(cluster.directory)


def test_its_ports_are_none_that_outgoing_connections_are_given(cluster: LocalCluster) -> None:
    first = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    for node in cluster.config.nodes:
        assert node.http is not None
        assert node.address.port < first
        assert node.http.port < first


def test_status_shows_all_nodes_and_the_leader(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    text = ctl(cluster, "status")
    assert f"★ node {leader} leads" in text
    report = json.loads(ctl(cluster, "status", "--output", "json"))
    assert report["leader"] == leader
    assert [report["nodes"][str(node)]["role"] for node in cluster.members].count("leader") == 1


def test_transactions_are_counted_and_all_nodes_agree(cluster: LocalCluster) -> None:
    before = json.loads(ctl(cluster, "verify", "--output", "json"))
    assert before["verdict"] == "ok"
    said = succeed("bankclient", "--config", cluster.config_path, "deposit", 17, 100)
    assert "account 17" in said
    after = json.loads(ctl(cluster, "verify", "--output", "json"))
    for node in map(str, cluster.members):
        slots = after["nodes"][node]["adu"] - before["nodes"][node]["adu"]
        assert slots == 1
        commands = after["nodes"][node]["commands"]
        assert sum(commands.values()) == after["nodes"][node]["applied"] + 1
    assert "all nodes agree" in ctl(cluster, "verify")


def test_the_leader_hands_over_when_asked(cluster: LocalCluster) -> None:
    before = cluster.leader()
    text = ctl(cluster, "leader", "--move")
    assert f"(it was node {before})" in text
    after = cluster.leader(other_than=before)
    at_rest(cluster)
    assert f"node {after} at " in ctl(cluster, "leader")


def test_whoever_watches_reads_how_a_leader_dies_and_another_one_takes_over(healed: LocalCluster) -> None:
    leader = healed.leader()
    stories, out = Stories(healed.apis), io.StringIO()
    screen = Screen(healed.members, console=Console(file=out, width=200))

    def until(text: str) -> None:
        def is_shown() -> bool:
            screen.show(stories.look())
            return text in out.getvalue()

        healed.until(is_shown, WAIT_S, f"nobody tells: {text}")

    stories.look()
    succeed("bankclient", "--config", healed.config_path, "deposit", 5, 7)
    until("✓ decided")
    until('Accept: Vote for "deposit 7 into account 5" in slot')  # before the only one dies that tells of it
    healed.kill(leader)
    for text in (
        "Learn: I have voted in slot",
        f"finds nobody at node {leader}: its process is dead",
        "AskFollow: Would you follow me?",
        "WouldFollow: Yes, I would follow you.",
        "Prepare: Promise me round",
        "Promise: I promise round",
        "leads, in round",
    ):
        until(text)  # each node is asked at a moment of its own
    assert "Heartbeat" not in out.getvalue()


def test_the_way_of_a_command_leads_over_a_majority(cluster: LocalCluster) -> None:
    succeed("bankclient", "--config", cluster.config_path, "deposit", 5, 7)
    way = json.loads(ctl(cluster, "trace", "--output", "json"))
    steps, leader = [step["text"] for step in way["steps"]], cluster.leader()
    assert steps[0] == f"client {way['client']} asks"
    assert steps[1].startswith("Accept: Vote for a command in slot")
    assert f"gets the Accept of node {leader}" in steps
    assert any(step.startswith("gets the Learn of node") for step in steps)
    assert steps[-1] == "answers"
    times = [step["time_us"] for step in way["steps"]]
    assert times == sorted(times)
    assert times[-1] - times[0] == way["took_us"]
    assert f"call {way['seq']}: " in ctl(cluster, "trace", f"{way['client']}/{way['seq']}")
    assert "remember no command" in run("paxosctl", "--config", cluster.config_path, "trace", "none/1").stderr


def test_pages_of_the_cluster_hear_what_a_node_has_noted_and_others_do_not(cluster: LocalCluster) -> None:
    ours, leader = cluster.apis[NodeId(1)].address, cluster.leader()
    assert ours is not None
    succeed("bankclient", "--config", cluster.config_path, "deposit", 5, 7)
    for origin, is_ours in ((f"http://{ours}", True), (f"http://localhost:{ours.port}", True), ("http://evil", False)):
        asked = Request(f"http://{cluster.apis[leader].address}/reels", headers={"Origin": origin})
        with urlopen(asked, timeout=WAIT_S) as answer:
            assert answer.headers["Access-Control-Allow-Origin"] == (origin if is_ours else None)
            text = answer.read().decode()
    told = json.loads(text)
    assert {"Accept", "Learn"} <= {kind[0] for reel in told["reels"] for kind in reel["kinds"]}
    asked, slot = [slot for reel in told["reels"] for *_, slot in reel["calls"]][-2:]
    assert asked is None
    assert slot >= 0
    assert f"Node {leader} leads" in text
    assert "deposit" not in text  # nobody reads there what clients have written


@pytest.mark.requires("chromium")
def test_the_live_page_goes_on_when_the_leader_dies_that_has_served_it(healed: LocalCluster, tmp_path: Path) -> None:
    leader = healed.leader()
    with Browser(tmp_path) as page:
        page.open(f"http://{healed.apis[leader].address}/live")
        page.wait(f"document.querySelector('h1')?.innerText.startsWith('Node {leader} leads. All nodes are up.')")
        succeed("bankclient", "--config", healed.config_path, "deposit", 5, 7)
        healed.kill(leader)
        successor = healed.leader(other_than=leader)
        page.wait(
            f"document.querySelector('h1').innerText.startsWith('Node {successor} leads. Node {leader} is down.')"
        )
        # Back to the moment of the death, by its sentence.
        story = "[...document.querySelectorAll('.story button')]"
        death = f"{story}.findLast(one => one.innerText.includes('Node {leader} is dead.'))"
        page.wait(f"!!{death}")
        page.run(f"{death}.click()")
        page.wait("document.querySelector('h1').innerText.startsWith('Nobody leads.')")
        film = tmp_path / "film.html"
        ctl(healed, "film", film)
        page.press("End")
        page.wait(f"document.querySelector('h1').innerText.startsWith('Node {successor} leads.')")
        healed.start(leader)
        page.wait("document.querySelector('h1').innerText.includes('All nodes are up.')")
        # The film opens from disk, a moment before the death, and goes on from there.
        page.open(film.as_uri())
        page.wait(f"document.querySelector('nav')?.innerText.includes('recorded') && !!{death}")
        page.run(f"{death}.click()")
        page.wait("document.querySelector('h1').innerText.startsWith('Nobody leads.')")


@pytest.mark.requires("chromium")
def test_a_node_is_cut_off_and_mended_on_the_live_page_by_who_has_the_key(healed: LocalCluster, tmp_path: Path) -> None:
    node = next(one for one in healed.members if one != healed.leader())

    def faults() -> object:
        status = healed.apis[node].status()
        return status.faults

    with start("paxosctl", "-c", healed.config_path, "live") as relay, Browser(tmp_path) as page, ExitStack() as end:
        end.callback(relay.terminate)
        assert relay.stdout is not None
        address = relay.stdout.readline().split()[0]
        with pytest.raises(HTTPError, match="403") as refused:
            urlopen(f"{address[:-2]}/{node}/cut", b"", WAIT_S)
        refused.value.close()
        page.open(address)
        for order, rules in (("Cut off", [f"{node}<->* partition"]), ("Mend", None)):
            button = f"document.querySelector('[aria-label=\"{order} node {node}\"]')"
            page.wait(f"!!{button}")
            page.run(f"{button}.click()")
            healed.until(lambda rules=rules: faults() == rules, WAIT_S, f"{order}: not done")  # type: ignore[misc]
            assert page.run("document.activeElement.ariaLabel") == f"Node {node}"
            said = f"Node {node} is cut off." if rules else "All nodes are up."
            page.wait(f"document.querySelector('h1').innerText.includes('{said}')")
    assert "partition" in ctl(healed, "audit")


@pytest.mark.requires("chromium")
def test_a_transfer_is_done_once_though_its_leader_is_killed_by_a_click(healed: LocalCluster, tmp_path: Path) -> None:
    leader = healed.leader()
    followers = [node for node in healed.members if node != leader]
    server = start("paxoscluster", "page", "--port", 0, "--dir", healed.directory)
    assert server.stdout is not None
    address = server.stdout.readline().split()[0]
    try:
        with Browser(tmp_path) as page:
            page.open(f"{address.partition('#')[0]}#guessed/bank")
            page.wait("document.querySelector('.loading')?.innerText.includes('open the address that it prints')")
            assert page.run("document.querySelectorAll('button').length") == 0

            def click(*names: str) -> None:
                for name in names:
                    page.wait(f"!!document.querySelector('[aria-label=\"{name}\"]')")
                    page.run(f"document.querySelector('[aria-label=\"{name}\"]').click()")

            def client(number: int) -> str:
                return f"document.querySelector('form[aria-label=\"Client {number}\"]')"

            page.open("about:blank")
            page.open(f"{address}/bank")
            page.wait(f"!!{client(1)}")
            page.run(f"{client(1)}.requestSubmit()")  # deposit 100 into 1
            page.wait(f"!!{client(1)}.querySelector('.done')")
            click(*(f"Freeze node {node}" for node in followers))
            healed.until(lambda: {healed.state(node) for node in followers} == {FROZEN}, WAIT_S, "not frozen")
            page.run(f"{client(2)}.requestSubmit()")  # transfer 10 from 1 to 2
            page.wait(f"!!{client(2)}.querySelector('.waiting')")
            click(f"Kill node {leader}", *(f"Mend node {node}" for node in followers))
            said = page.wait(f"{client(2)}.querySelector('.done')?.innerText")
            assert "account 1: balance 90, account 2: balance 10" in said
            page.wait(f"document.querySelector('h1').innerText.includes('Node {leader} is down.')")
            click(f"Mend node {leader}")

            def is_started() -> bool:  # by whoever has started the others
                healed.start_wanted()
                return healed.state(leader) == RUNNING

            healed.until(is_started, WAIT_S, "not started")
            page.wait("document.querySelector('h1').innerText.includes('All nodes are up.')")
            page.wait("[...document.querySelectorAll('dd')].map((one) => one.innerText).join().startsWith('90,10,')")
            page.run("window.errors = []; addEventListener('error', (error) => errors.push(error.message))")
            page.open(f"{address}/cluster")
            page.wait("!!document.querySelector('.lanes')")
            assert page.run("errors") == []
    finally:
        server.kill()
        server.communicate()


def test_snapshots_are_taken_on_demand(cluster: LocalCluster) -> None:
    succeed("bankclient", "--config", cluster.config_path, "deposit", 3, 7)
    text = ctl(cluster, "snapshot", "all")
    assert len(re.findall(r"✓ node \d: snapshot after slot \d+", text)) == 3
    assert cluster.apis[NodeId(1)].status().snapshot is not None


def test_metrics_are_printed_and_searched(cluster: LocalCluster) -> None:
    succeed("bankclient", "--config", cluster.config_path, "deposit", 4, 7)
    text = ctl(cluster, "metrics", 1, "--match", "paxos_decided_slot")
    assert re.search(r"^paxos_decided_slot\S* \d+", text, re.MULTILINE)
    nothing = run("paxosctl", "--config", cluster.config_path, "metrics", 1, "--match", "no such metric")
    assert nothing.returncode == 1


def test_message_faults_are_set_shown_and_cleared(cluster: LocalCluster) -> None:
    assert "no message faults" in ctl(cluster, "fault", 1, "show")
    ctl(cluster, "fault", 1, "set", "1->2 loss=0.5", "1->3 delay=20ms jitter=5ms", "--seed", 7)
    assert "1->3 delay=20ms jitter=5ms" in ctl(cluster, "fault", 1, "show")
    assert "node 1 has message faults: 1->2 loss=0.5" in ctl(cluster, "status")
    assert ctl(cluster, "fault", "all", "clear").count("no message faults") == 3
    refused = run("paxosctl", "--config", cluster.config_path, "fault", 1, "set", "1->9 partition")
    assert refused.returncode == 1
    assert "there is no node 9" in refused.stdout


def test_a_node_that_is_cut_off_by_a_fault_comes_back_when_it_is_cleared(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    follower = next(node for node in cluster.members if node != leader)
    ctl(cluster, "fault", follower, "set", f"{follower}<->* partition")
    succeed("bankclient", "--config", cluster.config_path, "deposit", 5, 5)
    ctl(cluster, "fault", follower, "clear")
    assert "all nodes agree" in ctl(cluster, "verify", "--wait", "60s")


def test_a_dead_node_is_shown_as_such_and_the_others_go_on(healed: LocalCluster) -> None:
    leader = healed.leader()
    others = [node for node in healed.members if node != leader]
    succeed("bankclient", "--config", healed.config_path, "deposit", 61, 5)
    assert f"killed: node {leader}" in local(healed, "kill", "leader")
    assert healed.state(leader) == GONE
    healed.leader(WAIT_S, other_than=leader)
    assert "balance 5" in succeed("bankclient", "--config", healed.config_path, "balance", 61)
    shown = run("paxosctl", "--config", healed.config_path, "status")
    assert shown.returncode == 4
    assert "✗ silent" in shown.stdout
    assert "nobody listens there" in shown.stdout
    judged = run("paxosctl", "--config", healed.config_path, "verify", "--wait", "500ms")
    assert judged.returncode == 4
    assert "cannot be told: not all nodes answer" in judged.stdout
    assert "✗ dead" in local(healed, "status"), "clients are served, so this is a success"
    assert healed.alive() == others
    ordered = run("paxosctl", "--config", healed.config_path, "snapshot", leader)
    assert ordered.returncode == 1


def test_nothing_is_left_of_a_node_that_somebody_else_has_killed(healed: LocalCluster) -> None:
    node = NodeId(3)
    process = healed.process(node)
    assert process is not None
    assert process.send(SIGKILL)
    assert process.wait(WAIT_S)
    assert healed.kill(node) == []
    assert not Path(f"/proc/{process.pid}").exists(), "it waits for its parent"


def test_a_frozen_node_is_dead_to_others_and_thaws(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path) as cluster:  # not a steady one: silence is to be noticed
        cluster.start()
        cluster.wait_ready(timeout_s=WAIT_S)
        leader = cluster.leader()
        local(cluster, "freeze", leader)
        cluster.until(lambda: cluster.state(leader) == FROZEN, WAIT_S, "not frozen")
        assert isinstance(cluster.statuses()[leader], NodeUnreachable)
        cluster.leader(WAIT_S, other_than=leader)
        assert "❄ frozen" in local(cluster, "status")
        local(cluster, "thaw")
        assert cluster.state(leader) == RUNNING
        cluster.wait_ready(timeout_s=WAIT_S)
        assert list(at_rest(cluster)) == THREE


def test_a_follower_that_is_stopped_in_order_and_started_again_deposes_nobody(healed: LocalCluster) -> None:
    leader = healed.leader()
    rnd = healed.apis[leader].status().round
    follower = next(node for node in healed.members if node != leader)
    assert healed.stop(follower) == []
    assert healed.state(follower) == GONE
    healed.start(follower)
    healed.wait_ready(timeout_s=WAIT_S)
    assert list(at_rest(healed)) == THREE
    status = healed.apis[leader].status()
    assert (status.role, status.round) == ("leader", rnd)


def test_starting_what_runs_does_nothing(cluster: LocalCluster) -> None:
    before = [cluster.process(node) for node in cluster.members]
    cluster.start()
    assert [cluster.process(node) for node in cluster.members] == before


def test_everything_survives_the_death_of_all(healed: LocalCluster) -> None:
    succeed("bankclient", "--config", healed.config_path, "deposit", 21, 100)
    healed.kill_all()
    assert healed.alive() == []
    healed.start()
    healed.wait_ready(timeout_s=WAIT_S)
    assert "balance 100" in succeed("bankclient", "--config", healed.config_path, "balance", 21)
    assert list(at_rest(healed)) == THREE


def test_a_node_that_cannot_start_is_reported_with_the_end_of_its_log(healed: LocalCluster) -> None:
    healed.kill(NodeId(3))
    data = healed.config.node(3).data_dir
    aside = data.with_name("aside")
    data.rename(aside)
    try:
        healed.start(NodeId(3))
        healed.freeze(NodeId(1))  # that another one is not ready either says nothing
        with pytest.raises(ClusterError, match=r"node 3 has ended:(.|\n)*no data in"):
            healed.wait_ready(NodeId(1), NodeId(3), timeout_s=WAIT_S)
    finally:
        healed.thaw(NodeId(1))
        aside.rename(data)


@pytest.mark.parametrize("name", ["plain_sockets.py", "plain_sockets.mjs"])
def test_a_client_on_plain_sockets_finds_the_next_leader(healed: LocalCluster, tmp_path: Path, name: str) -> None:
    """The examples are for the first cluster of a newcomer. This one has another name, and other ports."""
    program = sys.executable if name.endswith(".py") else shutil.which("node")
    if program is None:
        pytest.skip("there is no node here")
    text = (Path(__file__).parents[2] / "examples" / name).read_text()
    assert len([line for line in text.splitlines()[1:] if line]) <= 25, "docs/wire.md says so"
    ports = [node.address.port for node in healed.config.nodes]
    for old, new in (
        ("clusters/local/certs", str(healed.config.certs)),
        ('"local"', '"live"'),
        ("[1, 17, 100]", f"[1, {tmp_path.stat().st_ino}, 100]"),  # an account of its own
        ("7101 + (turn % 3)", f"{ports}[turn % 3]"),
        *((str(7101 + place), str(port)) for place, port in enumerate(ports)),
    ):
        text = text.replace(old, new)
    (tmp_path / name).write_text(text)
    healed.kill(healed.leader())
    done = subprocess.run([program, tmp_path / name], capture_output=True, text=True, timeout=WAIT_S, check=True)
    assert re.search(r"\D100\D", done.stdout), done.stdout
    (tmp_path / name).write_text(text.replace('"bank"', '"kv"'))
    done = subprocess.run([program, tmp_path / name], capture_output=True, text=True, timeout=WAIT_S, check=False)
    assert "bank" in done.stderr, "it says why it is rejected"


def test_a_leader_that_was_waited_for_is_in_what_is_shown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine there may be none again a moment later."""
    cluster = LocalCluster.create(tmp_path / "c")
    roles = iter(["starting", "leader", "follower"])
    monkeypatch.setattr(cluster, "statuses", lambda: {NodeId(1): NodeStatus(cluster="c", node=1, role=next(roles))})
    assert who_leads(cluster.wait_served().values()) == 1


def test_a_detached_cluster_runs_by_itself_until_it_is_taken_down(tmp_path: Path) -> None:
    folder = tmp_path / "detached"
    up = succeed("paxoscluster", "up", "--detach", "--profile", "lab", "--dir", folder)
    try:
        cluster = LocalCluster(folder, dies_with_us=False)
        assert "leads" in up
        assert f"paxoscluster down --dir {folder}" in " ".join(up.split())
        assert cluster.config.settings.alpha == 1
        again = run("paxoscluster", "up", "--detach", "--dir", folder)
        assert again.returncode == 1
        assert "run already" in again.stderr
        same_ports = tmp_path / "same-ports"
        same_ports.mkdir()
        shutil.copy(folder / "cluster.yml", same_ports)
        taken = run("paxoscluster", "up", "--detach", "--dir", same_ports)
        assert taken.returncode == 1
        assert "are in use, maybe by another cluster" in " ".join(taken.stderr.split())
        other = run("paxoscluster", "up", "--detach", "-f", 2, "--dir", folder)
        assert other.returncode == 1
        assert "a cluster of 3 nodes" in other.stderr
        assert "name a new folder with --dir" in other.stderr
        before = cluster.process(NodeId(2))
        assert "node 2 runs again" in succeed("paxoscluster", "restart", 2, "--dir", folder)
        assert cluster.process(NodeId(2)) != before
        unknown = run("paxoscluster", "kill", 9, "--dir", folder)
        assert unknown.returncode == 2
        assert "There is no node '9'" in unknown.stderr
    finally:
        down = succeed("paxoscluster", "down", "--dir", folder)
    assert "stopped: nodes 1, 2, 3" in down
    assert cluster.alive() == []
    assert "no node runs" in succeed("paxoscluster", "down", "--dir", folder)


def test_what_is_not_ours_is_left_alone(tmp_path: Path) -> None:
    """The file of processes names a process that was started later under the same number: it must survive."""

    with LocalCluster.create(tmp_path / "c") as cluster:
        us = identify(os.getpid())
        assert us is not None
        with remembering(cluster.directory) as memory:
            memory.nodes[1] = msgspec.structs.replace(us, started=us.started - 1)
        assert cluster.alive() == []
        assert cluster.kill(NodeId(1)) == []
