"""End-to-end tests of the auction: the course scenario, failover, permissions and the terminal UI."""

import json
import os
from pathlib import Path

import pexpect
import pytest

from paxos_twisted_client import RejectedError, connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output, run
from tests.relaxed_timeouts import RELAXED_CONFIG, program_argv, wait_for_convergence

pytestmark = pytest.mark.integration


def test_twelve_step_course_scenario_passes() -> None:
    (scenario,) = json.loads(check_output("paxoscluster", "auction-steps", "--output", "json"))["scenarios"]
    assert [check for check in scenario["checks"] if check["verdict"] != "ok"] == []
    assert len([check for check in scenario["checks"] if check["name"].strip()[0].isdigit()]) == 12


def test_acknowledged_bids_survive_primary_crash() -> None:
    args = ("--bidders", 8, "--seconds", 9, "--kills", 1, "--interval", 300, "--output", "json")
    (scenario,) = json.loads(check_output("paxoscluster", "auction", *args))["scenarios"]
    checks = {check["name"]: check["verdict"] for check in scenario["checks"]}
    assert checks["no acknowledged bid is lost, and there is one winner"] == "ok"
    assert checks["same state"] == "ok", "all replicas must agree on the winner"
    assert len(scenario["faults"]) == 1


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
