"""End-to-end tests of `paxosctl`, `paxoscluster` and the web UI. They share one cluster and run in order."""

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

from paxos_twisted import __version__
from paxos_twisted.admin.admin_client import NodeUnreachableError, find_leader
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.cli.watch import TraceMerger, TracePrinter
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import EXITED, PAUSED, RUNNING, ClusterError, LocalCluster
from paxos_twisted_lab.local.processes import identify
from paxos_twisted_lab.local.state_file import update_state
from tests.cluster_tools import check_output, run, start
from tests.lab.webui.browser import Browser
from tests.relaxed_timeouts import RELAXED_CONFIG, wait_for_convergence

pytestmark = [pytest.mark.integration, pytest.mark.stage("core")]

TIMEOUT_S = 60.0
ALL_NODES = [NodeId(1), NodeId(2), NodeId(3)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Start the three-node cluster that this module shares. Tests must leave all nodes running."""
    with LocalCluster.create(
        tmp_path_factory.mktemp("live") / "cluster", name="live", extra_config=RELAXED_CONFIG
    ) as local_cluster:
        local_cluster.start()
        local_cluster.wait_ready(timeout_s=TIMEOUT_S)
        wait_for_convergence(local_cluster)
        yield local_cluster


@pytest.fixture
def faultable_cluster(cluster: LocalCluster) -> Iterator[LocalCluster]:
    """Provide the shared cluster, and restore all of its nodes after the test."""
    yield cluster
    cluster.resume(*cluster.members)
    cluster.start()
    cluster.wait_ready(timeout_s=TIMEOUT_S)
    wait_for_convergence(cluster)


def paxosctl(cluster: LocalCluster, *args: object) -> str:
    """Run `paxosctl`, assert success and return its output."""
    return check_output("paxosctl", "--config", cluster.config_path, *args)


def paxoscluster(cluster: LocalCluster, *args: object) -> str:
    """Run `paxoscluster`, assert success and return its output."""
    return check_output("paxoscluster", *args, "--dir", cluster.directory)


def test_new_cluster_tracks_processes_and_logs(cluster: LocalCluster) -> None:
    assert cluster.members == (1, 2, 3)
    assert cluster.alive() == ALL_NODES
    for node in cluster.members:
        process = cluster.process(node)
        assert process is not None
        assert cluster.log_path(node).stat().st_size
        status = cluster.apis[node].status()
        assert (status.pid, status.node, status.cluster) == (process.pid, node, "live")
    with pytest.raises(ClusterError, match="already"):
        LocalCluster.create(cluster.directory)


def test_ports_are_below_ephemeral_range(cluster: LocalCluster) -> None:
    first_ephemeral_port = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    for node in cluster.config.nodes:
        assert node.http is not None
        assert node.address.port < first_ephemeral_port
        assert node.http.port < first_ephemeral_port


def test_status_shows_all_nodes_and_the_leader(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    text = paxosctl(cluster, "status")
    assert f"★ leader: node {leader}" in text
    report = json.loads(paxosctl(cluster, "status", "--output", "json"))
    assert report["leader"] == leader
    assert [report["nodes"][str(node)]["role"] for node in cluster.members].count("leader") == 1


def test_transactions_are_counted_and_all_nodes_agree(cluster: LocalCluster) -> None:
    before = json.loads(paxosctl(cluster, "verify", "--output", "json"))
    assert before["verdict"] == "ok"
    output = check_output("bankclient", "--config", cluster.config_path, "deposit", 17, 100)
    assert "account 17" in output
    after = json.loads(paxosctl(cluster, "verify", "--output", "json"))
    for node in map(str, cluster.members):
        slots = after["nodes"][node]["adu"] - before["nodes"][node]["adu"]
        assert slots == 1
        commands = after["nodes"][node]["commands"]
        assert sum(commands.values()) == after["nodes"][node]["applied"] + 1
    assert "all nodes agree" in paxosctl(cluster, "verify")


def test_move_leader_transfers_leadership(cluster: LocalCluster) -> None:
    before = cluster.leader()
    text = paxosctl(cluster, "move-leader")
    assert f"(previously node {before})" in text
    after = cluster.leader(other_than=before)
    wait_for_convergence(cluster)
    assert f"node {after} at " in paxosctl(cluster, "leader")


def test_watch_shows_leader_failover(faultable_cluster: LocalCluster) -> None:
    leader = faultable_cluster.leader()
    traces, out = TraceMerger(faultable_cluster.apis), io.StringIO()
    screen = TracePrinter(faultable_cluster.members, console=Console(file=out, width=200))

    def wait_for_output(text: str) -> None:
        def is_shown() -> bool:
            screen.show(traces.poll())
            return text in out.getvalue()

        faultable_cluster.wait_until(is_shown, TIMEOUT_S, f"missing from the trace: {text}")

    traces.poll()
    check_output("bankclient", "--config", faultable_cluster.config_path, "deposit", 5, 7)
    wait_for_output("✓ decided")
    # Only the leader reports this, so wait before killing it.
    wait_for_output('Accept: proposes "deposit 7 into account 5" in slot')
    faultable_cluster.kill(leader)
    for text in (
        "Learn: votes in slot",
        f"cannot connect to node {leader} (connection refused)",
        "PreVote: requests a pre-vote",
        "PreVoteReply: grants the pre-vote",
        "Prepare: requests promises for round",
        "Promise: promises round",
        "becomes leader in round",
    ):
        wait_for_output(text)  # Nodes are polled at different times.
    assert "Heartbeat" not in out.getvalue()


def test_trace_follows_command_through_quorum(cluster: LocalCluster) -> None:
    check_output("bankclient", "--config", cluster.config_path, "deposit", 5, 7)
    trace = json.loads(paxosctl(cluster, "trace", "--output", "json"))
    steps, leader = [step["text"] for step in trace["steps"]], cluster.leader()
    assert steps[0] == f"receives request from client {trace['client']}"
    assert steps[1].startswith("Accept: proposes a command in slot")
    assert f"receives Accept from node {leader}" in steps
    assert any(step.startswith("receives Learn from node") for step in steps)
    assert steps[-1] == "sends reply"
    times = [step["time_us"] for step in trace["steps"]]
    assert times == sorted(times)
    assert times[-1] - times[0] == trace["latency_us"]
    assert f"request {trace['seq']}: " in paxosctl(cluster, "trace", f"{trace['client']}/{trace['seq']}")
    assert "no record of request" in run("paxosctl", "--config", cluster.config_path, "trace", "none/1").stderr


def test_recording_endpoint_allows_only_cluster_origins(cluster: LocalCluster) -> None:
    node_address, leader = cluster.apis[NodeId(1)].address, cluster.leader()
    assert node_address is not None
    check_output("bankclient", "--config", cluster.config_path, "deposit", 5, 7)
    for origin, is_allowed in (
        (f"http://{node_address}", True),
        (f"http://localhost:{node_address.port}", True),
        ("http://evil", False),
    ):
        request = Request(f"http://{cluster.apis[leader].address}/segments", headers={"Origin": origin})
        with urlopen(request, timeout=TIMEOUT_S) as response:
            assert response.headers["Access-Control-Allow-Origin"] == (origin if is_allowed else None)
            text = response.read().decode()
    payload = json.loads(text)
    assert {"Accept", "Learn"} <= {kind[0] for segment in payload["segments"] for kind in segment["kinds"]}
    request_slot, slot = [slot for segment in payload["segments"] for *_, slot in segment["calls"]][-2:]
    assert request_slot is None
    assert slot >= 0
    assert f"Node {leader} becomes leader" in text
    assert "deposit" not in text  # Recordings must not contain client data.


@pytest.mark.requires("chromium")
def test_live_ui_survives_crash_of_serving_node(faultable_cluster: LocalCluster, tmp_path: Path) -> None:
    leader = faultable_cluster.leader()
    with Browser(tmp_path) as page:
        page.open(f"http://{faultable_cluster.apis[leader].address}/live")
        page.wait(f"document.querySelector('h1')?.innerText.startsWith('Node {leader} leads. All nodes are up.')")
        check_output("bankclient", "--config", faultable_cluster.config_path, "deposit", 5, 7)
        faultable_cluster.kill(leader)
        successor = faultable_cluster.leader(other_than=leader)
        page.wait(
            f"document.querySelector('h1').innerText.startsWith('Node {successor} leads. Node {leader} is down.')"
        )
        rows = "document.querySelector('.node-table tbody').innerText"
        page.wait(rf"/{leader}\sdown/.test({rows})")
        page.wait(rf"/{successor}\sleader\s{re.escape(__version__)}\s0\s[\d.]+ .iB\s+[\d.]+ .iB free/.test({rows})")
        page.run(f"document.querySelector('[aria-label=\"Inspect node {successor}\"]').click()")
        page.wait(f"document.querySelector('[data-variable=crnd]')?.innerText % 1000 === {successor}")
        assert page.run("document.querySelector('.filters [aria-pressed=false]').innerText") == "Heartbeats"
        # Seek back to the crash by clicking its event.
        event_buttons = "[...document.querySelectorAll('.events button')]"
        crash_button = f"{event_buttons}.findLast(one => one.innerText.includes('Node {leader} is down.'))"
        page.wait(f"!!{crash_button}")
        page.run(f"{crash_button}.click()")
        page.wait("document.querySelector('h1').innerText.startsWith('There is no leader.')")
        page.wait(r"/^Paused, [1-9]\d* s behind/.test(document.querySelector('.playback-notice').innerText)")
        recording = tmp_path / "recording.html"
        paxosctl(faultable_cluster, "export-recording", recording)
        page.press("End")
        page.wait("!document.querySelector('.playback-notice')")
        page.wait(f"document.querySelector('h1').innerText.startsWith('Node {successor} leads.')")
        faultable_cluster.start(leader)
        page.wait("document.querySelector('h1').innerText.includes('All nodes are up.')")
        # The exported recording opens from disk and includes the crash.
        page.open(recording.as_uri())
        page.wait(f"document.querySelector('nav')?.innerText.includes('recorded') && !!{crash_button}")
        page.run(f"{crash_button}.click()")
        page.wait("document.querySelector('h1').innerText.startsWith('There is no leader.')")


@pytest.mark.requires("chromium")
def test_live_ui_injects_and_heals_partition_with_access_key(faultable_cluster: LocalCluster, tmp_path: Path) -> None:
    node = next(member for member in faultable_cluster.members if member != faultable_cluster.leader())

    def faults() -> object:
        status = faultable_cluster.apis[node].status()
        return status.faults

    with (
        start("paxosctl", "-c", faultable_cluster.config_path, "ui") as proxy,
        Browser(tmp_path) as page,
        ExitStack() as stack,
    ):
        stack.callback(proxy.terminate)
        assert proxy.stdout is not None
        address = proxy.stdout.readline().split()[0]
        with pytest.raises(HTTPError, match="403") as rejection:
            urlopen(f"{address[:-2]}/{node}/partition", b"", TIMEOUT_S)
        rejection.value.close()
        page.open(address)
        for action, rules in (("Partition", [f"{node}<->* partition"]), ("Heal", None)):
            button = f"document.querySelector('[aria-label=\"{action} node {node}\"]')"
            page.wait(f"!!{button}")
            page.run(f"{button}.click()")
            faultable_cluster.wait_until(lambda rules=rules: faults() == rules, TIMEOUT_S, f"{action}: not done")  # type: ignore[misc]
            assert page.run("document.activeElement.ariaLabel") == f"Node {node}"
            headline = f"Node {node} is partitioned." if rules else "All nodes are up."
            page.wait(f"document.querySelector('h1').innerText.includes('{headline}')")
    assert "partition" in paxosctl(faultable_cluster, "audit")


@pytest.mark.requires("chromium")
def test_transfer_applies_once_when_leader_is_killed_from_ui(faultable_cluster: LocalCluster, tmp_path: Path) -> None:
    leader = faultable_cluster.leader()
    followers = [node for node in faultable_cluster.members if node != leader]
    server = start("paxoscluster", "ui", "--port", 0, "--dir", faultable_cluster.directory)
    assert server.stdout is not None
    address = server.stdout.readline().split()[0]
    try:
        with Browser(tmp_path) as page:
            page.open(f"{address.partition('#')[0]}#guessed/bank")
            page.wait("document.querySelector('.loading')?.innerText.includes('access key')")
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
            page.run(f"{client(1)}.requestSubmit()")  # Deposit 100 into account 1.
            page.wait(f"!!{client(1)}.querySelector('.ok')")
            click(*(f"Pause node {node}" for node in followers))
            faultable_cluster.wait_until(
                lambda: {faultable_cluster.state(node) for node in followers} == {PAUSED}, TIMEOUT_S, "not paused"
            )
            page.run(f"{client(2)}.requestSubmit()")  # Transfer 10 from account 1 to account 2.
            page.wait(f"!!{client(2)}.querySelector('.waiting')")
            click(f"Kill node {leader}", *(f"Resume node {node}" for node in followers))
            output = page.wait(f"{client(2)}.querySelector('.ok')?.innerText")
            assert "account 1: balance 90, account 2: balance 10" in output
            page.wait(f"document.querySelector('h1').innerText.includes('Node {leader} is down.')")
            click(f"Restart node {leader}")

            def is_started() -> bool:  # The process that owns the cluster performs the restart.
                faultable_cluster.start_requested()
                return faultable_cluster.state(leader) == RUNNING

            faultable_cluster.wait_until(is_started, TIMEOUT_S, "not started")
            page.wait("document.querySelector('h1').innerText.includes('All nodes are up.')")
            page.wait("[...document.querySelectorAll('dd')].map((one) => one.innerText).join().startsWith('90,10,')")
            page.run("window.errors = []; addEventListener('error', (error) => errors.push(error.message))")
            page.open(f"{address}/cluster")
            page.wait("!!document.querySelector('.lanes')")
            assert page.run("errors") == []
            page.open("about:blank")
            page.open(address)
            assert page.wait("document.querySelector('nav [aria-current]')?.innerText") == "Cluster"
    finally:
        server.kill()
        server.communicate()


def test_snapshots_are_taken_on_demand(cluster: LocalCluster) -> None:
    check_output("bankclient", "--config", cluster.config_path, "deposit", 3, 7)
    text = paxosctl(cluster, "snapshot", "all")
    assert len(re.findall(r"✓ node \d: snapshot after slot \d+", text)) == 3
    assert cluster.apis[NodeId(1)].status().snapshot is not None


def test_metrics_can_be_filtered(cluster: LocalCluster) -> None:
    check_output("bankclient", "--config", cluster.config_path, "deposit", 4, 7)
    text = paxosctl(cluster, "metrics", 1, "--match", "paxos_decided_slot")
    assert re.search(r"^paxos_decided_slot\S* \d+", text, re.MULTILINE)
    no_match = run("paxosctl", "--config", cluster.config_path, "metrics", 1, "--match", "no such metric")
    assert no_match.returncode == 1


def test_message_faults_are_set_shown_and_cleared(cluster: LocalCluster) -> None:
    assert "no message faults" in paxosctl(cluster, "fault", 1, "show")
    paxosctl(cluster, "fault", 1, "set", "1->2 loss=0.5", "1->3 delay=20ms jitter=5ms", "--seed", 7)
    assert "1->3 delay=20ms jitter=5ms" in paxosctl(cluster, "fault", 1, "show")
    assert "node 1 has message faults: 1->2 loss=0.5" in run("paxosctl", "-c", cluster.config_path, "status").stdout
    assert paxosctl(cluster, "fault", "all", "clear").count("no message faults") == 3
    rejection = run("paxosctl", "--config", cluster.config_path, "fault", 1, "set", "1->9 partition")
    assert rejection.returncode == 1
    assert "unknown node 9" in rejection.stdout


def test_partitioned_node_catches_up_after_fault_is_cleared(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    follower = next(node for node in cluster.members if node != leader)
    paxosctl(cluster, "fault", follower, "set", f"{follower}<->* partition")
    check_output("bankclient", "--config", cluster.config_path, "deposit", 5, 5)
    paxosctl(cluster, "fault", follower, "clear")
    assert "all nodes agree" in paxosctl(cluster, "verify", "--wait", "60s")


def test_clearing_faults_resets_the_failure_timeout(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    follower = next(node for node in cluster.members if node != leader)
    api, configured_ms = cluster.apis[leader], cluster.config.settings.delay_ms

    def get_timeout_ms() -> int:
        return int(json.loads(api.get("/status"))["detector"]["delay_ms"])

    paxosctl(cluster, "fault", follower, "set", f"{follower}<->* partition")
    cluster.wait_until(lambda: api.status().peers[str(follower)].suspected, TIMEOUT_S, "no suspicion")
    paxosctl(cluster, "fault", follower, "clear")
    cluster.wait_until(lambda: not api.status().peers[str(follower)].suspected, TIMEOUT_S, "the suspicion remains")
    assert get_timeout_ms() > configured_ms
    paxosctl(cluster, "fault", "all", "clear")
    assert get_timeout_ms() == configured_ms


def test_crashed_node_is_reported_while_cluster_keeps_serving(faultable_cluster: LocalCluster) -> None:
    leader = faultable_cluster.leader()
    survivors = [node for node in faultable_cluster.members if node != leader]
    check_output("bankclient", "--config", faultable_cluster.config_path, "deposit", 61, 5)
    assert f"killed: node {leader}" in paxoscluster(faultable_cluster, "kill", "leader")
    assert faultable_cluster.state(leader) == EXITED
    faultable_cluster.leader(TIMEOUT_S, other_than=leader)
    assert "balance 5" in check_output("bankclient", "--config", faultable_cluster.config_path, "balance", 61)
    status_result = run("paxosctl", "--config", faultable_cluster.config_path, "status")
    assert status_result.returncode == 4
    assert "✗ unreachable" in status_result.stdout
    assert "connection refused" in status_result.stdout
    verify_result = run("paxosctl", "--config", faultable_cluster.config_path, "verify", "--wait", "500ms")
    assert verify_result.returncode == 4
    assert "inconclusive: some nodes are unreachable" in verify_result.stdout
    assert "✗ dead" in paxoscluster(faultable_cluster, "status"), "status succeeds while a quorum is available"
    assert faultable_cluster.alive() == survivors
    snapshot_result = run("paxosctl", "--config", faultable_cluster.config_path, "snapshot", leader)
    assert snapshot_result.returncode == 1


def test_externally_killed_node_is_reaped(faultable_cluster: LocalCluster) -> None:
    node = NodeId(3)
    process = faultable_cluster.process(node)
    assert process is not None
    assert process.send(SIGKILL)
    assert process.wait(TIMEOUT_S)
    assert faultable_cluster.kill(node) == []
    assert not Path(f"/proc/{process.pid}").exists(), "the process is a zombie"


def test_paused_leader_is_replaced_and_rejoins_on_resume(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path) as cluster:  # Use the default timeouts, so that the pause is detected.
        cluster.start()
        cluster.wait_ready(timeout_s=TIMEOUT_S)
        leader = cluster.leader()
        paxoscluster(cluster, "pause", leader)
        cluster.wait_until(lambda: cluster.state(leader) == PAUSED, TIMEOUT_S, "not paused")
        assert isinstance(cluster.statuses()[leader], NodeUnreachableError)
        cluster.leader(TIMEOUT_S, other_than=leader)
        assert "❄ paused" in paxoscluster(cluster, "status")
        paxoscluster(cluster, "resume")
        assert cluster.state(leader) == RUNNING
        cluster.wait_ready(timeout_s=TIMEOUT_S)
        assert list(wait_for_convergence(cluster)) == ALL_NODES


def test_follower_restart_does_not_disrupt_leader(faultable_cluster: LocalCluster) -> None:
    leader = faultable_cluster.leader()
    rnd = faultable_cluster.apis[leader].status().round
    follower = next(node for node in faultable_cluster.members if node != leader)
    assert faultable_cluster.stop(follower) == []
    assert faultable_cluster.state(follower) == EXITED
    faultable_cluster.start(follower)
    faultable_cluster.wait_ready(timeout_s=TIMEOUT_S)
    assert list(wait_for_convergence(faultable_cluster)) == ALL_NODES
    status = faultable_cluster.apis[leader].status()
    assert (status.role, status.round) == ("leader", rnd)


def test_start_is_idempotent(cluster: LocalCluster) -> None:
    before = [cluster.process(node) for node in cluster.members]
    cluster.start()
    assert [cluster.process(node) for node in cluster.members] == before


def test_state_survives_crash_of_all_nodes(faultable_cluster: LocalCluster) -> None:
    check_output("bankclient", "--config", faultable_cluster.config_path, "deposit", 21, 100)
    faultable_cluster.kill_all()
    assert faultable_cluster.alive() == []
    faultable_cluster.start()
    faultable_cluster.wait_ready(timeout_s=TIMEOUT_S)
    assert "balance 100" in check_output("bankclient", "--config", faultable_cluster.config_path, "balance", 21)
    assert list(wait_for_convergence(faultable_cluster)) == ALL_NODES


def test_startup_failure_is_reported_with_log_tail(faultable_cluster: LocalCluster) -> None:
    faultable_cluster.kill(NodeId(3))
    data_dir = faultable_cluster.config.node(3).data_dir
    moved_dir = data_dir.with_name("aside")
    data_dir.rename(moved_dir)
    try:
        faultable_cluster.start(NodeId(3))
        faultable_cluster.pause(NodeId(1))  # Another unready node must not mask the failure.
        with pytest.raises(ClusterError, match=r"node 3 exited:(.|\n)*no data in"):
            faultable_cluster.wait_ready(NodeId(1), NodeId(3), timeout_s=TIMEOUT_S)
    finally:
        faultable_cluster.resume(NodeId(1))
        moved_dir.rename(data_dir)


@pytest.mark.parametrize("name", ["plain_sockets.py", "plain_sockets.mjs"])
def test_raw_socket_example_finds_new_leader(faultable_cluster: LocalCluster, tmp_path: Path, name: str) -> None:
    """Run the example with its default cluster name and ports replaced by those of the test cluster."""
    program = sys.executable if name.endswith(".py") else shutil.which("node")
    if program is None:
        pytest.skip("Node.js is not installed")
    text = (Path(__file__).parents[2] / "examples" / name).read_text()
    assert len([line for line in text.splitlines()[1:] if line]) <= 25, "the documentation promises 25 lines"
    ports = [node.address.port for node in faultable_cluster.config.nodes]
    for old, new in (
        ("clusters/local/certs", str(faultable_cluster.config.cert_dir)),
        ('"local"', '"live"'),
        ("[1, 17, 100]", f"[1, {tmp_path.stat().st_ino}, 100]"),  # Use a unique account.
        ("7101 + (turn % 3)", f"{ports}[turn % 3]"),
        *((str(7101 + index), str(port)) for index, port in enumerate(ports)),
    ):
        text = text.replace(old, new)
    (tmp_path / name).write_text(text)
    faultable_cluster.kill(faultable_cluster.leader())
    result = subprocess.run([program, tmp_path / name], capture_output=True, text=True, timeout=TIMEOUT_S, check=True)
    assert re.search(r"\D100\D", result.stdout), result.stdout
    (tmp_path / name).write_text(text.replace('"bank"', '"kv"'))
    result = subprocess.run([program, tmp_path / name], capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert "bank" in result.stderr, "the rejection reason must be printed"


def test_wait_served_returns_statuses_that_include_leader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a busy host, where the leader can be lost again before the next poll."""
    cluster = LocalCluster.create(tmp_path / "c")
    roles = iter(["starting", "leader", "follower"])
    monkeypatch.setattr(cluster, "statuses", lambda: {NodeId(1): NodeStatus(cluster="c", node=1, role=next(roles))})
    assert find_leader(cluster.wait_available().values()) == 1


def test_detached_cluster_runs_until_down(tmp_path: Path) -> None:
    directory = tmp_path / "detached"
    up_output = check_output("paxoscluster", "up", "--detach", "--profile", "lab", "--dir", directory)
    try:
        cluster = LocalCluster(directory, die_with_parent=False)
        assert "leader: node" in up_output
        assert f"paxoscluster down --dir {directory}" in " ".join(up_output.split())
        assert cluster.config.settings.alpha == 1
        second_up = run("paxoscluster", "up", "--detach", "--dir", directory)
        assert second_up.returncode == 1
        assert "already running" in second_up.stderr
        same_ports = tmp_path / "same-ports"
        same_ports.mkdir()
        shutil.copy(directory / "cluster.yml", same_ports)
        port_conflict = run("paxoscluster", "up", "--detach", "--dir", same_ports)
        assert port_conflict.returncode == 1
        assert "are in use, possibly by another cluster" in " ".join(port_conflict.stderr.split())
        size_mismatch = run("paxoscluster", "up", "--detach", "-f", 2, "--dir", directory)
        assert size_mismatch.returncode == 1
        assert "a cluster of 3 nodes" in size_mismatch.stderr
        assert "Use --dir to create a different cluster" in size_mismatch.stderr
        before = cluster.process(NodeId(2))
        assert "node 2 restarted" in check_output("paxoscluster", "restart", 2, "--dir", directory)
        assert cluster.process(NodeId(2)) != before
        unknown_node = run("paxoscluster", "kill", 9, "--dir", directory)
        assert unknown_node.returncode == 2
        assert "Unknown node '9'" in unknown_node.stderr
    finally:
        down_output = check_output("paxoscluster", "down", "--dir", directory)
    assert "stopped: nodes 1, 2, 3" in down_output
    assert cluster.alive() == []
    assert "no nodes are running" in check_output("paxoscluster", "down", "--dir", directory)


def test_reused_pid_is_not_killed(tmp_path: Path) -> None:
    """Record this process's PID with an earlier start time, as if the PID had been reused."""
    with LocalCluster.create(tmp_path / "c") as cluster:
        current_process = identify(os.getpid())
        assert current_process is not None
        with update_state(cluster.directory) as state:
            state.nodes[1] = msgspec.structs.replace(current_process, started=current_process.started - 1)
        assert cluster.alive() == []
        assert cluster.kill(NodeId(1)) == []
