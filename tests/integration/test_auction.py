"""End-to-end tests of the auction: the course scenario, failover, permissions and the terminal UI."""

import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pexpect
import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted_client import RejectedError, connect
from paxos_twisted_lab.local.client_runs import ClientProcess
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.ports import allocate_ports
from tests.cluster_tools import check_output, run
from tests.relaxed_timeouts import RELAXED_CONFIG, program_argv, wait_for_convergence

pytestmark = pytest.mark.integration


def test_twelve_step_course_scenario_passes() -> None:
    report = json.loads(check_output("paxoscluster", "auction-steps", "--output", "json"))
    (scenario,) = report["scenarios"]
    assert [check for check in scenario["checks"] if check["verdict"] != "ok"] == []
    assert len([check for check in scenario["checks"] if check["name"].strip()[0].isdigit()]) == 12
    assert report["environment"]["engine"] == "primary-backup"
    assert len(report["environment"]["processes"].split(", ")) == 2


@pytest.mark.parametrize(
    ("options", "engine", "restarts"), [((), "primary-backup", 0), (("--engine", "multipaxos"), "multipaxos", 2)]
)
def test_acknowledged_bids_survive_primary_crash(
    options: tuple[str, ...], engine: str, restarts: int, tmp_path: Path
) -> None:
    args = ("--bidders", 8, "--seconds", 12, "--interval", 300, "--output", "json", "--dir", tmp_path)
    report = json.loads(check_output("paxoscluster", "auction", *args, *options))
    (scenario,) = report["scenarios"]
    checks = {check["name"]: check["verdict"] for check in scenario["checks"]}
    assert checks["no acknowledged bid is lost, and there is one winner"] == "ok"
    assert checks["same state"] == "ok", "all replicas must agree on the winner"
    assert report["environment"]["engine"] == engine
    assert len(scenario["faults"]) == 2
    assert sum(log.read_text().count(" listening on ") for log in tmp_path.glob("logs/node-*.log")) == 3 + restarts


class Servers:
    """Processes of `paxoscluster auction-server` that share a directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._client_port = allocate_ports(5)[0]  # The servers take the ports after it.
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, *options: object, count: int = 1) -> None:
        """Start servers at the same time, and wait until they are ready."""
        command = [*program_argv("paxoscluster"), "auction-server", "--dir", self.directory, "--duration", "1000s"]
        command += ["--client-port", self._client_port, *options]
        logs = [self.directory.parent / f"{len(self.processes) + index}.log" for index in range(count)]
        for log in logs:
            with log.open("w") as file:
                self.processes.append(subprocess.Popen(list(map(str, command)), stdout=file, stderr=file))
        deadline = time.monotonic() + 120
        for log, process in zip(logs, self.processes[-count:], strict=True):
            while not re.search(r"server \d is ready", log.read_text()):
                assert process.poll() is None, log.read_text()
                assert time.monotonic() < deadline, log.read_text()
                time.sleep(0.1)

    def get_port(self, node: int) -> int:
        return LocalCluster(self.directory).config.node(NodeId(node)).address.port

    def kill(self, *nodes: int) -> None:
        assert LocalCluster(self.directory).kill(*map(NodeId, nodes)) == list(nodes)

    def ask(self, *args: object) -> str:
        """Run a client that knows only the client port."""
        endpoint = f"127.0.0.1:{self._client_port}"
        result = run("auctionclient", "-c", self.directory / "cluster.yml", "--endpoints", endpoint, *args)
        return result.stdout + result.stderr


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    servers = Servers(tmp_path / "auction")
    yield servers
    for process in servers.processes:
        process.kill()
        process.wait()


def test_first_server_serves_alone_and_last_survivor_finishes(servers: Servers) -> None:
    servers.start()
    assert "success" in servers.ask("--id", "ann", "bid", 100)
    started = re.findall(r"started \d+", servers.ask("status"))
    servers.start(count=2)
    servers.kill(1)
    assert "not above the highest bid, 100" in servers.ask("bid", 50)
    servers.kill(2)
    assert "success" in servers.ask("--id", "bob", "bid", 150)
    result = servers.ask("close")
    assert "won by bob with 150" in result
    assert re.findall(r"started \d+", result) == started != []


def test_servers_that_start_together_form_one_cluster(servers: Servers) -> None:
    servers.start(count=3)
    assert "success" in servers.ask("bid", 100)
    servers.kill(1, 2)
    assert "highest bid 100" in servers.ask("status")


def test_servers_join_a_lone_survivor(servers: Servers) -> None:
    """A new server, one that the cluster has removed, and one that has lost its data each take over in turn."""
    servers.start(count=3)
    servers.kill(1, 2)
    assert "success" in servers.ask("bid", 100)
    servers.start("-port", *allocate_ports(1))
    servers.kill(3)
    assert "success" in servers.ask("bid", 110)
    servers.start("-port", servers.get_port(1))
    servers.kill(4)
    assert "success" in servers.ask("bid", 120)
    servers.start("-port", servers.get_port(2))
    servers.kill(2)
    shutil.rmtree(servers.directory / "data" / "2")
    servers.start("-port", servers.get_port(2))
    servers.kill(1)
    assert "highest bid 120" in servers.ask("status")


def test_waiting_client_finds_the_auction_open_and_a_restart_does_not_reopen_it(tmp_path: Path) -> None:
    cluster = LocalCluster.create(
        tmp_path / "auction", nodes=1, application="auction", profile="lab", auction_duration_ms=1_000_000
    )
    bid = ["--id", "ann", "--timeout", "60s", "bid", "100"]
    with cluster, ClientProcess("auctionclient", bid, cluster.config_path, tmp_path / "bid") as client:
        cluster.start()
        assert client.wait(100) == 0, client.output.read_text()
        check_output("auctionclient", "-c", cluster.config_path, "close")
        cluster.restart(NodeId(1))
        assert "won by ann with 100" in check_output("auctionclient", "-c", cluster.config_path, "status")


def test_permissions_restrict_auction_control_and_bidder_name(tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "auction", application="auction", extra_config=RELAXED_CONFIG)
    config_args = "-c", cluster.config_path

    def run_as_ann(*args: str) -> str:
        result = run(
            "auctionclient", *config_args, *args, env={"PAXOS_IDENTITY": str(cluster.config.cert_dir / "ann.crt")}
        )
        return result.stdout + result.stderr

    with cluster:
        cluster.start()
        cluster.wait_ready()
        cluster.leader()
        check_output("paxosctl", *config_args, "cert", "issue", "ann")
        check_output("paxosctl", *config_args, "user", "add", "ann")
        wait_for_convergence(cluster)  # Wait until every node has the new user.
        assert run_as_ann("start") == "not applied: permission denied: requires 'auctioneer'\n"
        check_output("auctionclient", *config_args, "start")
        assert run_as_ann("bid", "120") == "success: 120 is the highest bid\n"
        assert run_as_ann("bid", "130", "--id", "ben") == "not applied: permission denied: requires 'speak-as ben'\n"
        assert "live" in run_as_ann("status")
        with connect(cluster.config_path, "auction") as auctions:
            auctions.start("chair")
            auctions.bid("chair", "ann", 120)
            with pytest.raises(RejectedError, match="120 is not above the highest bid, 120"):
                auctions.bid("chair", "ben", 120)
            assert auctions.close_auction("chair").bidder == "ann"
            events = auctions.subscribe("chair", -2)
            assert [next(events)[1].kind, next(events)[1].kind] == ["bid", "closed"]
            assert [auction.name for auction in auctions.auctions()] == ["auction", "chair"]


def test_terminal_ui_treats_integers_as_bids_and_other_input_as_queries(tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "auction", application="auction")
    for node in cluster.members:
        cluster.options[node] = ["--reply-delay", "100ms"]
    python, *args = *program_argv("auctionclient"), "-id", "ann", "-c", str(cluster.config_path)
    environment = dict(os.environ, TERM="xterm", XDG_STATE_HOME=str(tmp_path), NO_COLOR="1")
    with cluster:
        cluster.start()
        cluster.wait_ready()
        cluster.leader()
        terminal = pexpect.spawn(python, args, env=environment, timeout=60, encoding="utf-8", dimensions=(30, 120))
        try:
            terminal.expect("Enter an integer to bid")
            terminal.expect("auction .* does not exist")
            terminal.sendline("/start 10m")
            terminal.expect("live, ")
            terminal.sendline("120")
            terminal.expect("success: 120 is the highest bid")
            terminal.sendline("100")
            terminal.expect("fail: 100 is not above the highest bid, 120")
            terminal.sendline("99999999999999999999")
            terminal.expect("is out of range")
            cluster.kill(cluster.leader())
            terminal.sendline("status?")
            terminal.expect("highest bid 120 by ann - you lead")
            terminal.sendline("/close")
            terminal.expect("you have won")
            terminal.sendline("/quit")
            terminal.expect(pexpect.EOF)
            terminal.close()
            assert terminal.exitstatus == 0
        finally:
            terminal.close(force=True)


def test_last_survivor_returns_first_and_keeps_the_settings(servers: Servers) -> None:
    servers.start(count=2)
    servers.kill(1)
    assert "success" in servers.ask("bid", 100)
    servers.kill(2)
    refused = run("paxoscluster", "auction-server", "--dir", servers.directory, "--duration", "5s")
    assert "was created with another --duration" in refused.stderr
    servers.start()
    assert "highest bid 100" in servers.ask("status")
